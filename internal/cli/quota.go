package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
)

type quotaCmd struct {
	Consume quotaConsumeCmd `cmd:"" help:"Consume an amount, or exit with 7 if it exceeds the remainder."`
	Check   quotaCheckCmd   `cmd:"" help:"Print the used and remaining amounts."`
	Refund  quotaRefundCmd  `cmd:"" help:"Return an amount to the period in which it was consumed."`
}

// quotaFlags are shared by the quota commands.
type quotaFlags struct {
	Name  string        `arg:"" help:"Quota name."`
	Limit quipu.Decimal `required:"" help:"Maximum amount per period." placeholder:"N"`
	Step  string        `required:"" enum:"minute,hour,day,month" help:"Length of a period."`
	tenantFlags
}

func (f *quotaFlags) quota() client.Quota {
	return client.Quota{Name: f.Name, Step: f.Step, Limit: f.Limit}
}

// report prints the result of a call. verb describes a write, and is empty for a read.
func (f *quotaFlags) report(verb string, status client.QuotaStatus, err error) error {
	if errors.Is(err, quipu.ErrQuotaExceeded) && !errors.Is(err, quipu.ErrUnknown) {
		err = &exitError{exitDenied, err}
	} else if err != nil {
		return err
	}
	if f.JSON {
		return errors.Join(err, printJSON(status))
	}
	if err != nil {
		return err
	}
	if verb != "" {
		fmt.Printf("%s %v; ", verb, status.Applied)
	}
	fmt.Printf("used %v of %v, %v remaining\nperiod %s to %s\n", status.Used, status.Limit, status.Remaining,
		status.Period.Format(time.RFC3339), status.ResetAt.Format(time.RFC3339))
	return nil
}

type quotaCheckCmd struct{ quotaFlags }

func (c *quotaCheckCmd) Run(ctx context.Context, cl *client.Client) error {
	status, err := cl.CheckQuota(ctx, c.quota())
	return c.report("", status, err)
}

type quotaConsumeCmd struct {
	quotaFlags
	retryFlags
	Amount quipu.Decimal `arg:"" optional:"" default:"1" help:"Amount to consume."`
}

func (c *quotaConsumeCmd) Run(ctx context.Context, cl *client.Client) error {
	id := c.requestID(cl)
	status, err := cl.ConsumeQuota(ctx, c.quota(), c.Amount, id)
	return c.report("consumed", status, withRetryHint(err, id))
}

type quotaRefundCmd struct {
	quotaFlags
	retryFlags
	Amount quipu.Decimal `arg:"" optional:"" default:"1" help:"Amount to refund."`
	Period time.Time     `required:"" help:"Start of the period, as printed by consume." placeholder:"TIME"`
}

func (c *quotaRefundCmd) Run(ctx context.Context, cl *client.Client) error {
	id := c.requestID(cl)
	status, err := cl.RefundQuota(ctx, c.quota(), c.Period, c.Amount, id)
	return c.report("refunded", status, withRetryHint(err, id))
}
