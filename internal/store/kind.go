package store

import "strconv"

// Kind is the type of an operation. The zero Kind is invalid. Kinds are stored on disk and must never be renumbered.
type Kind uint8

const (
	// KindGet reads a counter's value, revision and expiry. If the name does not exist, the value is 0.
	KindGet Kind = iota + 1
	// KindStat reads the kind, revision and expiry of any name, and its value or number of members.
	KindStat
	// KindCount reads the number of items in a set, which is 0 if the name does not exist.
	KindCount
	// KindHasItem reports in Result.MemberExisted whether a set contains the item Op.Member.
	KindHasItem
	// KindAdd adds Op.Value to a counter. A new counter starts at 0.
	KindAdd
	// KindSet sets a counter to Op.Value, creating the counter if necessary.
	KindSet
	// KindReset sets a counter to 0 and returns the previous value in Result.Old. It does not create a
	// missing counter.
	KindReset
	// KindDelete deletes a counter, item set or hash.
	KindDelete
	// KindAddItem adds the item Op.Member to a set, creating the set if necessary.
	KindAddItem
	// KindRemoveItem removes the item Op.Member from a set. Removing the last item deletes the set.
	KindRemoveItem
	// KindExpire applies Options.Expiry to a name. An expiry in the past deletes the name.
	KindExpire
	// KindDropTenant deletes all names in a tenant. Op.Name must be empty.
	KindDropTenant
	// KindDropAll deletes all names in all non-reserved tenants. Op.Tenant and Op.Name are empty.
	KindDropAll
	// KindGetField reads the field Op.Member of a hash.
	//
	// For all operations on fields, Result.Value and Result.Old hold the value of the field, which is 0 if it does
	// not exist. The result's revision and expiry are those of the hash.
	KindGetField
	// KindAddField adds Op.Value to the field Op.Member, creating the hash and the field if necessary.
	KindAddField
	// KindSetField is like KindAddField, but sets the field to Op.Value.
	KindSetField
	// KindRemoveField removes the field Op.Member. Removing the last field deletes the hash.
	KindRemoveField
	// KindRename moves the contents and the expiry of Op.Name to Options.NewName, and replaces the contents
	// of that name. If Op.Name does not exist, it does nothing.
	KindRename
)

// Argument is a part of an [Op] that only some kinds accept. See [Kind.Accepts].
type Argument uint16

// The arguments. A kind that accepts ArgName, ArgItem, ArgField, ArgNewName or ArgFieldList also requires it.
const (
	ArgName        Argument = 1 << iota // Op.Name
	ArgItem                             // Op.Member, as an item of a set
	ArgField                            // Op.Member, as a field of a hash
	ArgDelta                            // Op.Value, as an amount to add
	ArgValue                            // Op.Value, as the new value
	ArgIntegerOnly                      // Op.IntegerOnly
	ArgBounds                           // Options.Lower, Options.Upper, Options.Saturate and Options.Clamp
	ArgExpiry                           // Options.Expiry
	ArgNewName                          // Options.NewName
	ArgIfNew                            // the precondition IfItemAbsent
	ArgFieldList                        // Options.Payload and Op.Value, as a FieldList
)

// kindInfo describes one kind of operation.
type kindInfo struct {
	name    string
	on      NameKind
	read    bool
	creates bool
	args    Argument
}

// kinds is the one description of the operations. Validation, the HTTP API and its schema, the client and the stores
// derive their rules from it.
var kinds = [...]kindInfo{
	KindGet:         {name: "get", on: KindCounter, read: true, args: ArgName},
	KindStat:        {name: "stat", read: true, args: ArgName},
	KindCount:       {name: "count", on: KindItems, read: true, args: ArgName},
	KindHasItem:     {name: "hasItem", on: KindItems, read: true, args: ArgName | ArgItem},
	KindAdd:         {name: "add", on: KindCounter, creates: true, args: ArgName | ArgDelta | ArgIntegerOnly | ArgBounds | ArgExpiry},
	KindSet:         {name: "set", on: KindCounter, creates: true, args: ArgName | ArgValue | ArgExpiry},
	KindReset:       {name: "reset", on: KindCounter, args: ArgName | ArgIntegerOnly | ArgExpiry},
	KindDelete:      {name: "delete", args: ArgName | ArgIntegerOnly},
	KindAddItem:     {name: "addItem", on: KindItems, creates: true, args: ArgName | ArgItem | ArgIfNew},
	KindRemoveItem:  {name: "removeItem", on: KindItems, args: ArgName | ArgItem},
	KindExpire:      {name: "expire", args: ArgName | ArgExpiry},
	KindDropTenant:  {name: "dropTenant"},
	KindDropAll:     {name: "dropAll"},
	KindGetField:    {name: "getField", on: KindHash, read: true, args: ArgName | ArgField | ArgIfNew},
	KindAddField:    {name: "addField", on: KindHash, creates: true, args: ArgName | ArgField | ArgDelta | ArgIntegerOnly},
	KindSetField:    {name: "setField", on: KindHash, creates: true, args: ArgName | ArgField | ArgValue | ArgIfNew},
	KindRemoveField: {name: "removeField", on: KindHash, args: ArgName | ArgField},
	KindRename:      {name: "rename", args: ArgName | ArgNewName | ArgIfNew},

	KindInsertFields:  {name: "insertFields", on: KindHash, creates: true, args: ArgName | ArgFieldList},
	KindRequireAbsent: {name: "requireAbsent", on: KindHash, read: true, args: ArgName | ArgFieldList},
	KindAddCells:      {name: "addCells", on: KindSums, creates: true, args: ArgName | ArgFieldList | ArgExpiry},
	KindQuota:         {name: "quota", args: ArgName},
	KindGetPacked:     {name: "getPacked", on: KindPacked, read: true, args: ArgName},
}

// info returns the description of k, which is empty if k is invalid.
func (k Kind) info() *kindInfo {
	if int(k) >= len(kinds) {
		return &kinds[0]
	}
	return &kinds[k]
}

// Valid reports whether k is a kind that a request can name.
func (k Kind) Valid() bool { return k < KindSweep && k.info().name != "" }

// String returns the kind's name as used in the HTTP API.
func (k Kind) String() string {
	if k.info().name == "" {
		return "Kind(" + strconv.Itoa(int(k)) + ")"
	}
	return k.info().name
}

// IsRead reports whether operations of this kind are read-only.
func (k Kind) IsRead() bool { return k.info().read }

// CreatesName reports whether operations of this kind create Op.Name if it does not exist.
func (k Kind) CreatesName() bool { return k.info().creates }

// Accepts reports whether operations of this kind accept any of the given arguments.
func (k Kind) Accepts(args Argument) bool { return k.info().args&args != 0 }

// NameKind returns the kind of name that operations of this kind need, or KindNone if any will do. On a name of
// another kind, they fail with CodeWrongKind. See KindSums for the exceptions.
func (k Kind) NameKind() NameKind { return k.info().on }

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
	// KindSums holds packed sums. It is like a hash, but each field also has up to MaxCells cells, and
	// always equals their sum. Only KindAddCells adds to it. It accepts KindGetField and KindRemoveField,
	// and can expire or be deleted, but it cannot be renamed or replaced.
	KindSums
	// KindPacked holds a packed value: a short string that only KindQuota writes. Other operations can
	// read or delete the name, but cannot rename it, replace it or change its expiry.
	KindPacked
)

// HasMembers reports whether a name of this kind has items or fields.
func (k NameKind) HasMembers() bool { return k == KindItems || k == KindHash || k == KindSums }

// String returns "none", "counter", "set", "hash", "sums" or "packed".
func (k NameKind) String() string {
	switch k {
	case KindCounter:
		return "counter"
	case KindItems:
		return "set"
	case KindHash:
		return "hash"
	case KindSums:
		return "sums"
	case KindPacked:
		return "packed"
	default:
		return "none"
	}
}
