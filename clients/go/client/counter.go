package client

import (
	"context"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// Add adds delta to a counter and returns the new value. A new counter starts at 0. If the counter has a
// fraction, Add changes nothing and returns [quipu.ErrNotInteger].
func (c *Client) Add(ctx context.Context, name string, delta int64, options ...Option) (int64, error) {
	r, err := c.write(ctx, Op{Kind: KindAdd, Name: name, Value: quipu.Int(delta), IntegerOnly: true}, options)
	return toInteger(r.Value, err)
}

// AddDecimal is like [Client.Add] for any counter.
func (c *Client) AddDecimal(
	ctx context.Context, name string, delta quipu.Decimal, options ...Option,
) (quipu.Decimal, error) {
	r, err := c.write(ctx, Op{Kind: KindAdd, Name: name, Value: delta}, options)
	return r.Value, err
}

// Set sets a counter to value, creating the counter if necessary. It returns the previous value,
// which may have a fraction.
func (c *Client) Set(ctx context.Context, name string, value int64, options ...Option) (quipu.Decimal, error) {
	return c.SetDecimal(ctx, name, quipu.Int(value), options...)
}

// SetDecimal is like [Client.Set] for a value that may have a fraction.
func (c *Client) SetDecimal(
	ctx context.Context, name string, value quipu.Decimal, options ...Option,
) (quipu.Decimal, error) {
	r, err := c.write(ctx, Op{Kind: KindSet, Name: name, Value: value}, options)
	return r.Old, err
}

// Reset sets a counter to 0 and returns its previous value. If the counter has a fraction, Reset changes
// nothing and returns [quipu.ErrNotInteger].
func (c *Client) Reset(ctx context.Context, name string, options ...Option) (int64, error) {
	r, err := c.write(ctx, Op{Kind: KindReset, Name: name, IntegerOnly: true}, options)
	return toInteger(r.Old, err)
}

// ResetDecimal is like [Client.Reset] for any counter.
func (c *Client) ResetDecimal(ctx context.Context, name string, options ...Option) (quipu.Decimal, error) {
	r, err := c.write(ctx, Op{Kind: KindReset, Name: name}, options)
	return r.Old, err
}

// Delete deletes a counter, item set or hash, and reports whether it existed.
func (c *Client) Delete(ctx context.Context, name string, options ...Option) (bool, error) {
	r, err := c.write(ctx, Op{Kind: KindDelete, Name: name}, options)
	return r.Existed, err
}

func (c *Client) write(ctx context.Context, op Op, options []Option) (Result, error) {
	id, err := callerID(options)
	if err != nil {
		return Result{}, err
	}
	op.ID = id
	return c.Do(ctx, op)
}

// Get returns a counter's value, or 0 if the counter does not exist. If the counter has a fraction, Get
// returns [quipu.ErrNotInteger].
func (c *Client) Get(ctx context.Context, name string) (int64, error) {
	return toInteger(c.GetDecimal(ctx, name))
}

// GetDecimal is like [Client.Get] for any counter.
func (c *Client) GetDecimal(ctx context.Context, name string) (quipu.Decimal, error) {
	r, err := c.Do(ctx, Op{Kind: KindGet, Name: name})
	return r.Value, err
}

// toInteger converts the result of a call. It returns 0 and an error rather than drop a fraction.
func toInteger(d quipu.Decimal, err error) (int64, error) {
	n, fractionErr := d.Int64()
	if err != nil {
		return n, err
	}
	return n, fractionErr
}
