# Configuration for `make lint`. Import rules are checked by internal/test/archtest.
# Suppress a finding with `//nolint:LINTER // reason`.
version: "2"

run:
  relative-path-mode: cfg

linters:
  default: none
  enable:
    - forbidigo
    - gocheckcompilerdirectives
    - gochecknoinits
    - godox
    - govet
    - ineffassign
    - lll
    - misspell
    - nolintlint
    - revive
    - staticcheck
    - unused
  settings:
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^panic$
          msg: return an error; panic only on programmer errors
        - pattern: ^((os|syscall)\.Exit|log\.Fatal(f|ln)?)$
          msg: return an error; only commands may exit
        - pattern: ^time\.Sleep$
          msg: tests should wait for an event, not for a duration
    godox:
      keywords: [TODO, FIXME, XXX, HACK]
    lll:
      line-length: 140
    misspell:
      locale: US
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: exported
          arguments: [disable-stuttering-check]
        - name: package-comments
    staticcheck:
      # revive checks doc comments (ST1000, ST102x). QF checks are optional refactorings.
      checks: [all, -ST1000, -ST1020, -ST1021, -ST1022, -QF*]
  exclusions:
    generated: strict
    rules:
      - linters: [forbidigo]
        text: return an error
        path: _test\.go$
      - linters: [forbidigo]
        text: only commands may exit
        path: /main(_linux)?\.go$
      - linters: [forbidigo]
        text: tests should wait
        path-except: _test\.go$
      - linters: [revive]
        text: exported method \w+\.Is should have comment

formatters:
  enable:
    - gofmt

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
