module github.com/quipudb/quipu/clients/go

go 1.25.0

require (
	github.com/cenkalti/backoff/v5 v5.0.3
	github.com/cockroachdb/apd/v3 v3.2.3
)
