package quipu

// Outcome reports whether an operation took effect.
type Outcome uint8

const (
	// Unknown means that the operation may have been applied, or may still be applied later. A retry
	// is safe only with the same request ID.
	Unknown Outcome = iota
	// Applied means that a write took effect and is durable, or that a read succeeded.
	Applied
	// NotApplied means that the operation had no effect and never will.
	NotApplied
)

// String returns "applied", "not_applied" or "unknown".
func (o Outcome) String() string {
	switch o {
	case Applied:
		return "applied"
	case NotApplied:
		return "not_applied"
	default:
		return "unknown"
	}
}

// Result is the result of one operation. Fields that do not apply to the operation's kind are zero.
type Result struct {
	// Code is CodeOK if the operation was applied, and the reason for the failure otherwise.
	Code Code
	// Replayed is true if the operation had already been applied with this request ID. The other
	// fields then hold the original result.
	Replayed bool
	// Existed is true if the name existed before the operation.
	Existed bool
	// Changed is true if KindAddItem added a new item, KindRemoveItem or KindHasItem found the item,
	// or KindExpire updated the expiry.
	Changed bool
	// Kind is the kind of the name after the operation.
	Kind NameKind
	// Value is the counter's value, or the set's count, after the operation. For a rejected operation
	// it is the current value.
	Value int64
	// Old is the counter's value, or the set's count, before the operation.
	Old int64
	// Delta is the amount that KindAdd added. It differs from Op.Value if the add saturated.
	Delta int64
	// Fraction and OldFraction are the fractions of Value and Old. If either is not 0, then Value, Old and Delta
	// are only whole parts, rounded down. Decimal, OldDecimal and DeltaDecimal return the exact numbers.
	Fraction, OldFraction uint64
	// Revision identifies the operation that last modified the name. If the name does not exist, it is
	// the store's current revision, for use with IfAbsent.
	Revision uint64
	// ExpireAt is the log time at which the name expires, in milliseconds since the Unix epoch, or 0
	// if it does not expire.
	ExpireAt int64
	// Now is the log time at which the operation ran, in milliseconds since the Unix epoch.
	Now int64
}

// Decimal returns Value with its fraction.
func (r *Result) Decimal() Decimal { return Decimal{r.Value, r.Fraction} }

// OldDecimal returns Old with its fraction.
func (r *Result) OldDecimal() Decimal { return Decimal{r.Old, r.OldFraction} }

// DeltaDecimal returns Delta with its fraction. It is meaningful only for KindAdd.
func (r *Result) DeltaDecimal() Decimal {
	return Decimal{r.Delta, (FractionScale + r.Fraction - r.OldFraction) % FractionScale}
}

// HasFractions reports whether the value before or after the operation has a fraction.
func (r *Result) HasFractions() bool { return r.Fraction|r.OldFraction != 0 }

// Outcome reports whether the operation took effect.
func (r *Result) Outcome() Outcome { return r.Code.Outcome() }

// Err returns nil if the operation was applied, and an *Error with the result's code otherwise.
func (r *Result) Err() error {
	if r.Code == CodeOK {
		return nil
	}
	return &Error{Code: r.Code, Message: r.Code.text()}
}
