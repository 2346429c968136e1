version: "2"

run:
  build-tags: [disable_grpc_modules, disable_pgv, grpcnotrace, integration, kubernetes, long, testhooks]

linters:
  default: none
  enable: [errcheck, errorlint, gochecknoinits, govet, ineffassign, lll, misspell, revive, staticcheck, unused]
  settings:
    errorlint:
      errorf: false # %v deliberately hides a cause that callers must not match
    lll:
      line-length: 140
    misspell:
      locale: US
    revive:
      rules:
        - name: package-comments
        - name: exported
          arguments: [disable-stuttering-check]
    staticcheck:
      checks: [all, -QF*] # QF checks are optional refactorings
  exclusions:
    rules:
      - linters: [errcheck]
        path: _test\.go$|^internal/testutil/ # tests check the outcome instead

formatters:
  enable: [gofmt]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
