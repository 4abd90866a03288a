module github.com/ringo-ccl/ringo

go 1.26.0

ignore ./observe/view/web

require (
	github.com/stretchr/testify v1.12.1
	golang.org/x/sys v0.51.0
)

require go.yaml.in/yaml/v3 v3.0.5 // indirect
