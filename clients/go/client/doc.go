// Package client is the Go client for Quipu. Its calls are synchronous and safe for concurrent use.
//
// # Outcomes
//
// The client gives every write an ID, and retries temporary failures with that ID until Config.Timeout
// expires. These retries never apply a write twice. A write then has one of three outcomes:
//
//   - Applied: the error is nil, and the write is durable.
//   - Unknown: the error is a [*quipu.UnknownError], which matches [quipu.ErrUnknown]. The write
//     may have been applied, and a retry is safe only with the ID in the error.
//   - Not applied: any other error, such as a [*quipu.Error], [*QuotaError] or [*EventError]. The call had no effect.
//
// A call with several writes can also return a [*BatchError], because their outcomes can differ.
//
// Each call generates a new ID, so an application that repeats a call must supply the ID: see [WithID].
//
// # Numbers
//
// A counter may have a fraction (see [quipu.Decimal]). The methods that return an int64, such as
// [Client.Add], then fail with [quipu.ErrNotInteger] and change nothing. Each has a variant, such
// as [Client.AddDecimal], that works on any counter.
//
// For hash fields, bounds, expiry and preconditions, pass an [Op] to [Client.Do], [Client.Batch] or [Client.Atomic].
//
// # Throughput
//
// Use one Client for the whole program. A lone call is sent at once, but concurrent writes, events
// and quota calls of one tenant share requests. Each keeps its own ID, deadline and outcome. A
// shared request does not carry the values of its callers' contexts.
package client
