package main

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// schema stores no count of items, because concurrent writes would queue for its row. Free space in the pages of
// counters lets an update skip the index.
const schema = `
	CREATE TABLE IF NOT EXISTS items (tenant text COLLATE "C", id text COLLATE "C", PRIMARY KEY (tenant, id));
	CREATE TABLE IF NOT EXISTS requests (tenant text COLLATE "C", id text COLLATE "C", PRIMARY KEY (tenant, id));
	CREATE TABLE IF NOT EXISTS counters (
		tenant text COLLATE "C", name text COLLATE "C", value bigint NOT NULL, PRIMARY KEY (tenant, name)
	) WITH (fillfactor = 70)`

// A postgresStore makes each write with one prepared statement.
type postgresStore struct{ pool *pgxpool.Pool }

func openPostgres(ctx context.Context, url string) (store, error) {
	config, err := pgxpool.ParseConfig(url)
	if err != nil {
		return nil, err
	}
	config.MaxConns = poolSize
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	_, err = pool.Exec(ctx, schema)
	return postgresStore{pool}, err
}

func (s postgresStore) addItems(ctx context.Context, items []item) error {
	if len(items) == 1 { // spares the server the arrays and the sort
		_, err := s.pool.Exec(ctx, `INSERT INTO items VALUES ($1, $2) ON CONFLICT DO NOTHING`, items[0].Tenant, items[0].ID)
		return err
	}
	tenants, ids := make([]string, len(items)), make([]string, len(items))
	for i, item := range items {
		tenants[i], ids[i] = item.Tenant, item.ID
	}
	// Without the order, two requests with the same items could deadlock.
	const insert = `INSERT INTO items SELECT * FROM unnest($1::text[], $2::text[]) ORDER BY 1, 2 ON CONFLICT DO NOTHING`
	_, err := s.pool.Exec(ctx, insert, tenants, ids)
	return err
}

func (s postgresStore) countItems(ctx context.Context, tenant string) (count int64, err error) {
	err = s.pool.QueryRow(ctx, `SELECT count(*) FROM items WHERE tenant = $1`, tenant).Scan(&count)
	return count, err
}

func (s postgresStore) add(ctx context.Context, tenant, name, id string, delta int64) (value int64, err error) {
	const addOnce = `WITH new AS (INSERT INTO requests VALUES ($1, $3) ON CONFLICT DO NOTHING RETURNING tenant)
		INSERT INTO counters SELECT tenant, $2, $4 FROM new
		ON CONFLICT (tenant, name) DO UPDATE SET value = counters.value + excluded.value RETURNING value`
	err = s.pool.QueryRow(ctx, addOnce, tenant, name, id, delta).Scan(&value)
	if errors.Is(err, pgx.ErrNoRows) { // a repeated ID
		return s.value(ctx, tenant, name)
	}
	return value, err
}

func (s postgresStore) value(ctx context.Context, tenant, name string) (value int64, err error) {
	const query = `SELECT coalesce((SELECT value FROM counters WHERE tenant = $1 AND name = $2), 0)`
	err = s.pool.QueryRow(ctx, query, tenant, name).Scan(&value)
	return value, err
}
