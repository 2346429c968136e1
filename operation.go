package quipu

// Kind is the type of an operation. The zero Kind is invalid.
type Kind uint8

const (
	// KindGet reads a counter's value, revision and expiry. If the name does not exist, the value is 0
	// and Result.Existed is false. On an item set it fails with CodeWrongKind.
	KindGet Kind = iota + 1
	// KindStat reads the kind, revision and expiry of any name, and its value or item count.
	KindStat
	// KindCount reads the number of items in a set, which is 0 if the name does not exist. On a
	// counter it fails with CodeWrongKind.
	KindCount
	// KindHasItem reports in Result.Changed whether the set contains Op.Item.
	KindHasItem
	// KindAdd adds Op.Value to a counter. A new counter starts at 0.
	KindAdd
	// KindSet sets a counter to Op.Value, creating the counter if necessary.
	KindSet
	// KindReset sets a counter to 0 and returns the previous value in Result.Old. It does not create a
	// missing counter.
	KindReset
	// KindDelete deletes a counter, item set or hash. Result.Existed reports whether it existed.
	KindDelete
	// KindAddItem adds Op.Item to a set, creating the set if necessary. Result.Changed reports whether
	// the item was new.
	KindAddItem
	// KindRemoveItem removes Op.Item from a set. Result.Changed reports whether the item was present.
	// Removing the last item deletes the set.
	KindRemoveItem
	// KindExpire applies Options.Expiry to a name. Result.Changed reports whether the expiry was
	// updated. An expiry in the past deletes the name.
	KindExpire
	// KindDropTenant deletes all names in a tenant. Op.Name must be empty.
	KindDropTenant
	// KindDropAll deletes all names in all non-reserved tenants. Op.Tenant and Op.Name are empty.
	KindDropAll
	// KindSweep deletes a name if it has expired. Only stores create this operation.
	KindSweep
	// KindImportID records a request ID that was used in another cluster, without changing any value.
	// Op.Item holds the encoded fingerprint and result of the original operation. Only stores create
	// this operation, during a migration.
	KindImportID
	// KindGetField reads the field Op.Item of a hash. Result.Changed reports whether the field exists.
	//
	// For all operations on fields, Result.Value and Result.Old hold the value of the field, which is 0 if it does
	// not exist. The other parts of the result describe the hash.
	KindGetField
	// KindAddField adds Op.Value to the field Op.Item, creating the hash and the field if necessary.
	// Result.Changed reports whether the field was new.
	KindAddField
	// KindSetField is like KindAddField, but sets the field to Op.Value.
	KindSetField
	// KindRemoveField removes the field Op.Item. Result.Changed reports whether it existed. Removing the last
	// field deletes the hash.
	KindRemoveField
	// KindRename moves the contents and the expiry of Op.Name to the name Op.Item, and replaces the contents
	// of that name. If Op.Name does not exist, it does nothing and Result.Existed is false. Result.Changed reports
	// whether the name was moved.
	KindRename
	// KindCall asks the store to run a procedure, such as a Lua script. Only servers create this operation.
	KindCall
	// KindEffects holds the writes and the reply of a procedure. Stores log it in place of a KindCall.
	KindEffects

	kindEnd
)

var kindNames = [...]string{
	KindGet: "get", KindStat: "stat", KindCount: "count", KindHasItem: "hasItem",
	KindAdd: "add", KindSet: "set", KindReset: "reset", KindDelete: "delete",
	KindAddItem: "addItem", KindRemoveItem: "removeItem", KindExpire: "expire",
	KindDropTenant: "dropTenant", KindDropAll: "dropAll", KindSweep: "sweep", KindImportID: "importID",
	KindGetField: "getField", KindAddField: "addField", KindSetField: "setField", KindRemoveField: "removeField",
	KindRename: "rename", KindCall: "call", KindEffects: "effects",
}

// String returns the kind's name as used in the HTTP API.
func (k Kind) String() string {
	if k == 0 || k >= kindEnd {
		return "invalid"
	}
	return kindNames[k]
}

// Valid reports whether k is a defined kind.
func (k Kind) Valid() bool { return k > 0 && k < kindEnd }

// IsRead reports whether operations of this kind are read-only.
func (k Kind) IsRead() bool { return k >= KindGet && k <= KindHasItem || k == KindGetField }

// CreatesName reports whether operations of this kind create Op.Name if it does not exist.
func (k Kind) CreatesName() bool {
	return k == KindAdd || k == KindSet || k == KindAddItem || k == KindAddField || k == KindSetField
}

// UsesField reports whether operations of this kind access the field Op.Item of a hash.
func (k Kind) UsesField() bool { return k >= KindGetField && k <= KindRemoveField }

// Op is one operation on a counter, item set or hash.
type Op struct {
	Kind Kind
	// IntegerOnly makes KindAdd, KindAddField, KindReset and KindDelete fail with CodeNotInteger if the counter or
	// field has a fraction, as Redis INCR does.
	IntegerOnly bool

	Tenant string
	Name   string
	// Item is the argument of KindHasItem, KindAddItem and KindRemoveItem, the field of a hash, or the new name of
	// KindRename.
	Item string
	// Value is the delta of an add and the new value of a set. Use SetDecimal for a value with a fraction.
	Value int64
	// Options may be nil.
	Options *Options
}

// Options holds the optional parameters of an operation. The zero value has no effect.
type Options struct {
	// ID, if not zero, makes a write safe to retry: the write takes effect only once. Reads must not
	// have an ID.
	ID RequestID

	// Fraction, LowerFraction and UpperFraction are the fractions of Op.Value, Lower and Upper. See [Decimal].
	Fraction, LowerFraction, UpperFraction uint64

	// Lower and Upper are inclusive bounds on the value after a KindAdd. They apply only if HasLower
	// or HasUpper is set. An add that would end outside the bounds fails with CodeOutOfBounds. An add
	// that would overflow an int64 counts as out of bounds if there is a bound in that direction, and
	// fails with CodeOverflow otherwise.
	Lower, Upper       int64
	HasLower, HasUpper bool
	// Saturate makes an add clamp the value to the bounds, or to the int64 range, instead of failing.
	Saturate bool

	// Expiry changes the name's expiry. A rejected operation leaves the expiry unchanged.
	Expiry Expiry

	// If is the operation's precondition. The request ID is checked first, so a retry of an applied
	// operation succeeds even if the precondition is now false.
	If Precondition

	// RequireKind makes KindStat, KindSet, KindDelete and KindExpire fail with CodeWrongKind if the
	// name exists and has a different kind. KindNone accepts any kind.
	RequireKind NameKind
	// Replace allows KindSet to overwrite an item set or a hash, as Redis SET does.
	Replace bool
}

// SetLower sets the lower bound.
func (o *Options) SetLower(d Decimal) {
	o.Lower, o.LowerFraction, o.HasLower = d.Whole, d.Fraction, true
}

// SetUpper sets the upper bound.
func (o *Options) SetUpper(d Decimal) {
	o.Upper, o.UpperFraction, o.HasUpper = d.Whole, d.Fraction, true
}

// LowerDecimal returns the lower bound, including its fraction.
func (o *Options) LowerDecimal() Decimal { return Decimal{o.Lower, o.LowerFraction} }

// UpperDecimal returns the upper bound, including its fraction.
func (o *Options) UpperDecimal() Decimal { return Decimal{o.Upper, o.UpperFraction} }

// HasFractions reports whether the value or a bound has a fraction.
func (o *Options) HasFractions() bool { return o.Fraction|o.LowerFraction|o.UpperFraction != 0 }

// NameKind is the type of data stored under a name. It is distinct from [Kind], the type of an
// operation, although the constants of both start with "Kind".
type NameKind uint8

const (
	// KindNone means that the name does not exist.
	KindNone NameKind = iota
	// KindCounter is a counter.
	KindCounter
	// KindItems is an item set.
	KindItems
	// KindHash is a hash: a map from fields to numbers. A field has the format of an item, and its value has the
	// range of a counter.
	KindHash
)

// String returns "none", "counter", "set" or "hash".
func (k NameKind) String() string {
	switch k {
	case KindCounter:
		return "counter"
	case KindItems:
		return "set"
	case KindHash:
		return "hash"
	default:
		return "none"
	}
}

// ExpiryMode selects how an operation changes a name's expiry.
type ExpiryMode uint8

const (
	// ExpiryKeep leaves the expiry unchanged. A new name has no expiry.
	ExpiryKeep ExpiryMode = iota
	// ExpirySet sets the expiry if Expiry.Cond is met.
	ExpirySet
	// ExpiryRemove removes the expiry.
	ExpiryRemove
)

// ExpiryCond is a condition for ExpirySet. The conditions match the options of Redis EXPIRE.
type ExpiryCond uint8

const (
	// ExpiryAlways sets the expiry unconditionally.
	ExpiryAlways ExpiryCond = iota
	// ExpiryIfNone requires that the name has no expiry (NX).
	ExpiryIfNone
	// ExpiryIfSome requires that the name already has an expiry (XX).
	ExpiryIfSome
	// ExpiryIfLater requires the new expiry to be later than the current expiry (GT). It is never met
	// if the name has no expiry.
	ExpiryIfLater
	// ExpiryIfSooner requires the new expiry to be earlier than the current expiry (LT). It is always
	// met if the name has no expiry.
	ExpiryIfSooner
)

// Expiry describes a change to a name's expiry.
type Expiry struct {
	Mode ExpiryMode
	Cond ExpiryCond
	// If Absolute is set, Ms is a log time in milliseconds since the Unix epoch. Otherwise Ms is a TTL
	// in milliseconds, counted from the log time at which the operation is applied. The name expires
	// immediately unless the resulting time is in the future.
	Absolute bool
	Ms       int64
	// RequireExistingExpiry requires ExpiryIfSome in addition to Cond, as in "EXPIRE key 10 XX LT".
	RequireExistingExpiry bool
}

// PreconditionKind selects the check that a Precondition performs.
type PreconditionKind uint8

const (
	// IfAlways checks nothing.
	IfAlways PreconditionKind = iota
	// IfRevision requires that the name exists and has the given Revision.
	IfRevision
	// IfAbsent requires that the name does not exist. A nonzero Revision is the revision at which the
	// caller saw that the name was absent. The check then also fails if any name in the tenant has
	// been deleted since, because this name may have been created and deleted again.
	IfAbsent
	// IfExists requires the name to exist.
	IfExists
	// IfItemAbsent requires that Op.Item does not exist: as an item for KindAddItem, as a field for KindSetField, and
	// as a name for KindRename. It is only for those operations.
	IfItemAbsent
)

// Precondition is a condition that is checked atomically with an operation. If it is false, the
// operation fails with CodePrecondition and the result holds the current value and revision.
type Precondition struct {
	Kind     PreconditionKind
	Revision uint64
}

// ID returns the operation's request ID, or the zero RequestID if it has none.
func (op *Op) ID() RequestID {
	if op.Options == nil {
		return RequestID{}
	}
	return op.Options.ID
}

// Decimal returns the operation's value, including its fraction.
func (op *Op) Decimal() Decimal {
	if op.Options == nil {
		return Decimal{Whole: op.Value}
	}
	return Decimal{op.Value, op.Options.Fraction}
}

// SetDecimal sets the operation's value. It modifies op.Options, and allocates them only if d has a fraction.
func (op *Op) SetDecimal(d Decimal) {
	op.Value = d.Whole
	if op.Options != nil {
		op.Options.Fraction = d.Fraction
	} else if !d.IsInteger() {
		op.Options = &Options{Fraction: d.Fraction}
	}
}

// IsPlainAdd reports whether op is an add without options. The server can coalesce plain adds to the
// same counter.
func (op *Op) IsPlainAdd() bool { return op.Kind == KindAdd && op.Options == nil }

// Validate returns an [Error] with code [CodeInvalid] if op is malformed. It does not check for
// reserved tenants. It rejects hidden names.
func (op *Op) Validate() error { return op.validate(false) }

// ValidateAllowHidden is like [Op.Validate], but also accepts a hidden name. See [HiddenPrefix].
func (op *Op) ValidateAllowHidden() error { return op.validate(IsHidden(op.Name)) }

func (op *Op) validate(hidden bool) error {
	if !op.Kind.Valid() || op.Kind >= KindCall {
		return Invalid("op", "is unknown")
	}
	if op.Kind != KindDropAll {
		if err := ValidateTenant(op.Tenant); err != nil {
			return err
		}
	}
	if err := op.validateName(hidden); err != nil {
		return err
	}
	if err := op.validateItem(); err != nil {
		return err
	}
	isAdd := op.Kind == KindAdd || op.Kind == KindAddField
	if op.Decimal() != (Decimal{}) && !isAdd && op.Kind != KindSet && op.Kind != KindSetField {
		return Invalid("value", "is not allowed for %s", op.Kind)
	}
	if op.IntegerOnly && !isAdd && op.Kind != KindReset && op.Kind != KindDelete {
		return Invalid("integerOnly", "is not allowed for %s", op.Kind)
	}
	if op.Options != nil {
		return op.Options.validate(op.Kind)
	}
	if op.Kind == KindExpire {
		return Invalid("expiry", "is missing")
	}
	return nil
}

func (op *Op) validateItem() error {
	switch {
	case op.Kind == KindHasItem || op.Kind == KindAddItem || op.Kind == KindRemoveItem:
		return ValidateItem(op.Item)
	case op.Kind.UsesField():
		return ValidateField(op.Item)
	case op.Kind == KindRename && IsHidden(op.Name):
		return Invalid("name", "is hidden and cannot be renamed")
	case op.Kind == KindRename:
		return validateText("newName", op.Item)
	case op.Item != "":
		return Invalid("item", "is not allowed for %s", op.Kind)
	}
	return nil
}

func (op *Op) validateName(hidden bool) error {
	switch needsName := op.Kind != KindDropTenant && op.Kind != KindDropAll && op.Kind != KindImportID; {
	case needsName && hidden:
		return ValidateHiddenName(op.Name)
	case needsName:
		return ValidateName(op.Name)
	case op.Name != "":
		return Invalid("name", "is not allowed for %s", op.Kind)
	}
	return nil
}

func (o *Options) validate(k Kind) error {
	if k.IsRead() && !o.ID.IsZero() {
		return Invalid("key", "is not allowed for %s: reads are always safe to retry", k)
	}
	if (o.HasLower || o.HasUpper || o.Saturate) && k != KindAdd {
		return Invalid("bounds", "are not allowed for %s", k)
	}
	if max(o.Fraction, o.LowerFraction, o.UpperFraction) >= FractionScale {
		return Invalid("value", "has a fraction of 1 or more")
	}
	if o.HasLower && o.HasUpper && o.LowerDecimal().Cmp(o.UpperDecimal()) > 0 {
		return Invalid("lower", "%v is above upper %v", o.LowerDecimal(), o.UpperDecimal())
	}
	if o.Expiry.Mode > ExpiryRemove || o.Expiry.Cond > ExpiryIfSooner {
		return Invalid("expiry", "is unknown")
	}
	if o.Expiry.Mode != ExpiryKeep {
		switch k {
		case KindAdd, KindSet, KindReset, KindExpire:
		default:
			return Invalid("expiry", "is not allowed for %s", k)
		}
	} else if k == KindExpire {
		return Invalid("expiry", "is missing")
	}
	if o.If.Kind > IfItemAbsent {
		return Invalid("precondition", "is unknown")
	}
	if o.If.Kind != IfAlways && (k == KindDropTenant || k == KindDropAll || k == KindSweep) ||
		o.If.Kind == IfItemAbsent && k != KindAddItem && k != KindSetField && k != KindRename {
		return Invalid("precondition", "is not allowed for %s", k)
	}
	return nil
}
