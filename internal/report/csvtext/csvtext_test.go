package csvtext

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWrite(t *testing.T) {
	var b strings.Builder
	require.NoError(t, Write(&b,
		[]string{"=baseline", "+a", "-1+2", "@sum", "\t=a", "=a,b", "'=a", "-Inf"},
		[]string{"-1", "+2.5", "-1e-06", "a=b", "'a", ""}))

	const want = "'=baseline,'+a,'-1+2,'@sum,'\t=a,\"'=a,b\",''=a,'-Inf\n" +
		"-1,+2.5,-1e-06,a=b,'a,\n"
	assert.Equal(t, want, b.String())
}

func TestWriteComment(t *testing.T) {
	var b strings.Builder
	require.NoError(t, WriteComment(&b, "failed: a,=b,\"=c\", -d\n=e\r=f\n"))
	assert.Equal(t, "# failed: a,'=b,'\"=c\", -d\n# =e\n# =f\n", b.String())
}
