package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

func Example() {
	address, stop := startNode() // an address such as "localhost:8080"
	defer stop()

	c, err := client.New(client.Config{Servers: []string{address}, Tenant: "shop"})
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	for range 3 {
		if _, err := c.Add(ctx, "page-views", 1); err != nil {
			log.Fatal(err)
		}
	}
	views, err := c.Get(ctx, "page-views")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("page views:", views)
	// Output: page views: 3
}

// Derive the request ID from the event that you count. The event then counts once, even if a message
// queue delivers it again within the retention period.
func ExampleClient_Do_requestID() {
	c, stop := exampleClient()
	defer stop()

	for _, order := range []string{"order-17", "order-17", "order-18"} {
		id, err := store.ParseRequestID(order)
		if err != nil {
			log.Fatal(err)
		}
		result, err := c.Do(context.Background(), store.Op{
			Kind: store.KindAdd, Name: "orders", Value: quipu.Int(1),
			Options: &store.Options{ID: id},
		})
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s: value %d, replayed %v\n", order, result.Value.Floor(), result.Replayed)
	}
	// Output:
	// order-17: value 1, replayed false
	// order-17: value 1, replayed true
	// order-18: value 2, replayed false
}

// A bounded add checks and consumes a quota in one step. This quota allows 100 units, and resets a
// minute after its first use.
func ExampleClient_Do_quota() {
	c, stop := exampleClient()
	defer stop()

	quota := &store.Options{
		Upper:  new(quipu.Int(100)),
		Expiry: store.Expiry{Mode: store.ExpirySet, Cond: store.ExpiryIfNone, Ms: 60_000},
	}
	for _, units := range []int64{60, 50, 40} {
		op := store.Op{Kind: store.KindAdd, Name: "quota/alice", Value: quipu.Int(units), Options: quota}
		result, err := c.Do(context.Background(), op)
		switch {
		case err == nil:
			fmt.Printf("granted %d, used %d\n", units, result.Value.Floor())
		case errors.Is(err, quipu.ErrOutOfBounds):
			fmt.Printf("denied %d, used %d\n", units, result.Value.Floor())
		default:
			log.Fatal(err)
		}
	}
	// Output:
	// granted 60, used 60
	// denied 50, used 60
	// granted 40, used 100
}

// A request must fit in the quotas of both its user and its organization.
func ExampleClient_Consume() {
	c, stop := exampleClient()
	defer stop()

	user := quipu.Quota{Name: "exports/alice", Step: "day", Limit: quipu.Int(100)}
	org := quipu.Quota{Name: "exports/acme", Step: "month", Limit: quipu.Int(120), StartDate: "2026-01-15"}
	for _, units := range []int64{60, 110} {
		result, err := c.Consume(context.Background(), c.NewID(), quipu.Int(units), user, org)
		if denial, ok := errors.AsType[*client.QuotaError](err); ok {
			fmt.Printf("%s denied %d\n", denial.Status.Name, units)
		} else if err != nil {
			log.Fatal(err)
		} else {
			fmt.Printf("granted %d, %v remaining today\n", units, result.Quotas[0].Remaining)
		}
	}
	// Output:
	// granted 60, 40 remaining today
	// exports/alice denied 110
}

// The cost of a call is known only afterward, so the caller reserves an estimate and then settles the real amount.
func ExampleClient_Reserve() {
	c, stop := exampleClient()
	defer stop()

	ctx, id := context.Background(), c.NewID().String()
	quota := quipu.Quota{Name: "tokens/alice", Step: "month", Limit: quipu.Int(10_000)}
	r, err := c.Reserve(ctx, id, quipu.Int(4000), time.Minute, quota)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s, %v remaining\n", r.State, r.Quotas[0].Remaining)

	// The call took 1,250 tokens. If it had failed, the amount 0 would cancel the reservation.
	if r, err = c.Settle(ctx, id, quipu.Int(1250)); err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s, %v remaining\n", r.State, r.Quotas[0].Remaining)
	// Output:
	// open, 6000 remaining
	// settled, 8750 remaining
}

func ExampleClient_CheckQuota() {
	c, stop := exampleClient()
	defer stop()

	quota := quipu.Quota{Name: "exports/alice", Step: "day", Limit: quipu.Int(5)}
	status, err := c.CheckQuota(context.Background(), quota)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%v remaining until %s\n", status.Remaining, status.ResetAt.Format("15:04"))
	// Output: 5 remaining until 00:00
}

// A buffer counts without waiting for the server. Its increments are not durable until a flush has succeeded.
func ExampleBuffer() {
	c, stop := exampleClient()
	defer stop()

	buffer := c.NewBuffer(client.BufferConfig{OnError: func(err error) { log.Print(err) }})
	requests, err := buffer.Counter("requests_total", map[string]string{"job": "web", "code": "200"})
	if err != nil {
		log.Fatal(err)
	}
	for range 1000 {
		if err := requests.Inc(); err != nil {
			log.Fatal(err)
		}
	}
	ctx := context.Background()
	if err := buffer.Close(ctx); err != nil {
		log.Fatal(err)
	}
	total, err := c.Get(ctx, requests.Name())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(requests.Name(), total)
	// Output: requests_total{code="200",job="web"} 1000
}

// The second sale would make the stock negative, so neither of its operations is applied.
func ExampleClient_Atomic() {
	c, stop := exampleClient()
	defer stop()

	ctx := context.Background()
	if err := c.Set(ctx, "stock", 5); err != nil {
		log.Fatal(err)
	}
	for range 2 {
		_, err := c.Atomic(ctx, []store.Op{
			{Kind: store.KindAdd, Name: "sold", Value: quipu.Int(3)},
			{Kind: store.KindAdd, Name: "stock", Value: quipu.Int(-3), Options: &store.Options{Lower: new(quipu.Int(0))}},
		})
		if errors.Is(err, quipu.ErrOutOfBounds) {
			fmt.Println("not enough stock")
		} else if err != nil {
			log.Fatal(err)
		}
	}
	for counter, err := range c.Counters(ctx, "") {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(counter.Name, counter.Value)
	}
	// Output:
	// not enough stock
	// sold 3
	// stock 2
}

// An item set counts distinct values exactly.
func ExampleClient_AddItems() {
	c, stop := exampleClient()
	defer stop()

	ctx := context.Background()
	if _, err := c.AddItems(ctx, "visitors", "alice", "bob", "alice"); err != nil {
		log.Fatal(err)
	}
	count, err := c.Count(ctx, "visitors")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("unique visitors:", count)
	// Output: unique visitors: 2
}

// A write is applied, is not applied, or has an unknown outcome. To resolve an unknown outcome, send
// the operation again with the same request ID.
func Example_outcomes() {
	c, stop := exampleClient()
	defer stop()

	send := func(ctx context.Context, op store.Op) {
		result, err := c.Do(ctx, op)
		switch {
		case err == nil:
			fmt.Println("applied: value", result.Value.Floor())
		case errors.Is(err, quipu.ErrUnknown):
			fmt.Println("unknown: retry with the same request ID")
		default:
			fmt.Println("not applied:", err)
		}
	}

	ctx := context.Background()
	op := store.Op{Kind: store.KindAdd, Name: "orders", Value: quipu.Int(1), Options: &store.Options{ID: c.NewID()}}
	send(loseResponse(ctx), op) // simulates a timeout after the request was sent
	send(ctx, op)

	op.Value = quipu.Int(2) // a different operation needs a new ID
	send(ctx, op)
	// Output:
	// unknown: retry with the same request ID
	// applied: value 1
	// not applied: the request ID was already used for a different operation on this name
}
