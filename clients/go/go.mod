module github.com/quipudb/quipu/clients/go

go 1.24

require (
	github.com/cenkalti/backoff/v5 v5.0.2
	github.com/cockroachdb/apd/v3 v3.2.3 // has fixes for the parser and for negative zero
)
