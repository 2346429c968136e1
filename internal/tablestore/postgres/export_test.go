package postgres

import "github.com/jackc/pgx/v5/pgconn"

// MaxConns is the number of connections of a Table.
const MaxConns = headConns + blobConns + heartbeatConns

// WithDial returns c with another way to connect.
func (c Config) WithDial(dial pgconn.DialFunc) Config {
	c.dial = dial
	return c
}
