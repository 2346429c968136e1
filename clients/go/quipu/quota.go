package quipu

import "time"

// Quota limits the amount that may be used per period. Name and Step identify it within the client's tenant. Each call
// passes the limit and the start date, and may change them.
type Quota struct {
	Name string `json:"name"`
	// Step is the length of a period in the tenant's time zone: "minute", "hour", "day", "week", "month" or "year".
	// With "total", the quota never resets.
	Step  string  `json:"step"`
	Limit Decimal `json:"limit"`
	// StartDate, if not empty, is a date such as "2026-01-31" on which a week, month or year starts. A new date takes
	// effect when the current period ends.
	StartDate string `json:"startDate,omitzero"`
	// Amount, if not nil, replaces the amount of a consume, a reservation or a settlement for this quota.
	Amount *Decimal `json:"amount,omitzero"`
	// Tier, from 1 to 100, makes the quota share the amount of a call with the other quotas that have a tier. The
	// amount is drawn from the lowest tier first. With 0, the quota counts the whole amount. A quota with a tier
	// cannot have its own Amount.
	Tier int `json:"tier,omitzero"`
}

// QuotaAmount is the real amount for one quota of a reservation.
type QuotaAmount struct {
	Name   string  `json:"name"`
	Step   string  `json:"step"`
	Amount Decimal `json:"amount"`
}

// QuotaStatus describes one period of a quota, as of one call. With the step "total", its times are zero.
type QuotaStatus struct {
	Name      string    `json:"name"`
	Step      string    `json:"step"`
	Period    time.Time `json:"period,omitzero" doc:"Start of the period. Absent for the step total."`
	ResetAt   time.Time `json:"resetAt,omitzero" doc:"End of the period. Absent for the step total."`
	ResetInMs int64     `json:"resetInMs,omitzero" doc:"Milliseconds from the request until resetAt, if that was in the future."`
	Limit     Decimal   `json:"limit" doc:"The limit of this request, or else of the last admitted request."`
	Used      Decimal   `json:"used" doc:"Sum of the consumed and settled amounts. It can exceed the limit."`
	Reserved  Decimal   `json:"reserved" doc:"Sum of the open reservations."`
	Remaining Decimal   `json:"remaining" doc:"The limit minus used and reserved, but at least 0."`
	Final     bool      `json:"final,omitzero" doc:"Only for a read with at: true if no settlement can change the period any more."`
}

// Consumption is the result of Client.Consume.
type Consumption struct {
	Quotas   []ConsumedQuota `json:"quotas" doc:"The quotas after the request, in the order of the request."`
	Replayed bool            `json:"replayed" doc:"True if the request ID had already been applied and this is the original result."`
}

// ConsumedQuota is one quota of a [Consumption].
type ConsumedQuota struct {
	QuotaStatus
	Amount    Decimal `json:"amount" doc:"What the request added to this quota. With a tier, that is its share of the amount."`
	Available Decimal `json:"available" doc:"What this quota's tier can still give, after all reservations. Without a tier, it equals remaining."`
}

// ReservationState is the state of a [Reservation].
type ReservationState string

// The states of a reservation. Only an open reservation holds its amount. An open or expired one can be settled.
const (
	ReservationOpen     ReservationState = "open"
	ReservationExpired  ReservationState = "expired"
	ReservationSettled  ReservationState = "settled"
	ReservationCanceled ReservationState = "canceled" // settled with 0 in every quota
)

// Reservation is an estimated amount that quotas hold until the real amount is known.
type Reservation struct {
	ID        string           `json:"id"`
	State     ReservationState `json:"state" enum:"open,expired,settled,canceled"`
	Amount    Decimal          `json:"amount" doc:"The reserved amount of all tiers together, or without tiers, of the first quota."`
	Settled   Decimal          `json:"settled" doc:"The corresponding real amount, or 0 until it is settled."`
	ExpiresAt time.Time        `json:"expiresAt" doc:"From this time, the amount is no longer held."`
	SettleBy  time.Time        `json:"settleBy" doc:"At this time, the reservation is forgotten."`
	Quotas    []ReservedQuota  `json:"quotas" doc:"The current amounts of the periods in which the reservation was made."`
	Replayed  bool             `json:"replayed" doc:"True if the request repeated an earlier one, and changed nothing."`
}

// ReservedQuota is one quota of a [Reservation].
type ReservedQuota struct {
	QuotaStatus
	Amount  Decimal `json:"amount" doc:"What this reservation asked of the quota. With a tier, that is its share of the amount."`
	Settled Decimal `json:"settled" doc:"Its real amount or share, or 0 until it is settled."`
}

// OpenReservation describes a reservation in a listing.
type OpenReservation struct {
	ID        string    `json:"id"`
	Amount    Decimal   `json:"amount" doc:"The reserved amount of all tiers together, or without tiers, of the first quota."`
	ExpiresAt time.Time `json:"expiresAt"`
}
