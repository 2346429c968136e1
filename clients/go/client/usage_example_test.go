package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

// Derive each ID from the thing that you count. The event then counts once, however often it is sent.
func ExampleClient_SendEvents() {
	c := exampleClient()
	for _, amount := range []quipu.Decimal{quipu.Int(20), quipu.Int(20), quipu.Int(99)} {
		results, err := c.SendEvents(context.Background(), quipu.Event{ID: "order-17", Name: "revenue", Value: &amount})
		var rejection *client.EventError
		switch {
		case err == nil:
			fmt.Println("counted, duplicate:", results[0].Duplicate)
		case errors.As(err, &rejection):
			fmt.Println("rejected:", rejection.Reason)
		default:
			log.Fatal(err)
		}
	}
	// Prints:
	// counted, duplicate: false
	// counted, duplicate: true
	// rejected: conflict
}

func ExampleClient_Usage() {
	c := exampleClient()
	ctx := context.Background()
	if _, err := c.SetTimeZone(ctx, "Asia/Kolkata"); err != nil { // before the first event
		log.Fatal(err)
	}
	alice, bob := "alice", "bob"
	if _, err := c.SendEvents(ctx,
		quipu.Event{Name: "users", Labels: map[string]string{"app": "web"}, Item: &alice},
		quipu.Event{Name: "users", Labels: map[string]string{"app": "web"}, Item: &bob},
		quipu.Event{Name: "users", Labels: map[string]string{"app": "phone"}, Item: &alice},
	); err != nil {
		log.Fatal(err)
	}
	usage, err := c.Usage(ctx, client.UsageQuery{Name: "users", Step: "month"})
	if err != nil {
		log.Fatal(err)
	}
	for _, row := range usage.Rows {
		fmt.Println(row.Value, "distinct users since", row.Start.Format("day 2, 15:04 -07:00"))
	}
	// Prints: 2 distinct users since day 1, 00:00 +05:30
}
