// Package httpconn serves the connections of the HTTP API, and protects the node from overload.
// Package httpapi has the routes.
//
// A request meets these mechanisms, in this order:
//
//  1. Accept pacing ([PaceAccepts]). A busy node that is short of CPU accepts connections slowly.
//  2. The connection limit ([Serve]). Each connection opens an account in the memory budget. At
//     the limit, a new connection evicts an idle or stalled one, or waits.
//  3. Header memory. An HTTP/1.1 connection reserves memory for a header as it arrives. An HTTP/2
//     connection has a limited number of streams, and each counts as one more connection.
//  4. The concurrency limit ([Limiter]). Once requests time out, the node rejects those that it
//     could not finish in time. This happens after authentication, and before the body is read.
//  5. Request memory ([Account]). A handler reserves memory before it reads a body or fetches a
//     list. If none is free, the request waits for a while, and is then rejected.
//  6. The decode gate ([DecodeGate]). Tenants take turns to decode large bodies, so that small
//     requests still get a CPU.
//  7. Eviction of slow readers ([ResponseWriter]). A client that does not read its response loses
//     its connection when another needs the memory or the slot.
//
// Serve applies steps 2 and 3 to every request. Its caller and the handlers apply the others.
//
// After reading a body, a handler also drops the request if its client has given up ([Abandoned]).
package httpconn
