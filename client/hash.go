package client

import (
	"context"
	"iter"

	"github.com/quipudb/quipu"
)

// Hash describes a hash in a listing. Count is its number of fields.
type Hash ItemSet

// Field is a field of a hash.
type Field struct {
	Name  string        `json:"name"`
	Value quipu.Decimal `json:"value"`
}

// Hashes iterates over the tenant's hashes in byte order, fetching pages as needed. It stops after the first error.
func (c *Client) Hashes(ctx context.Context) iter.Seq2[Hash, error] {
	return paginate(ctx, c, c.tenantPath("hashes"), c.listQuery(""), func(p *struct{ Hashes []Hash }) []Hash { return p.Hashes })
}

// Fields iterates over a hash's fields in byte order, fetching pages as needed. It stops after the first error. To read or
// write one field, use [Client.Do].
func (c *Client) Fields(ctx context.Context, hash string) iter.Seq2[Field, error] {
	path := c.tenantPath("hashes", hash, "fields")
	return paginate(ctx, c, path, c.listQuery(""), func(p *struct{ Fields []Field }) []Field { return p.Fields })
}
