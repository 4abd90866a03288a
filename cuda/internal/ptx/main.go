// Command ptx translates PTX on standard input to C++ on standard output, so that the fake driver
// executes the instructions that package cuda ships. It supports kernels with one parameter whose
// threads are independent, and rejects instructions that it does not know.
//
// Each PTX function becomes a C++ function, each statement a C++ statement, and each register a 64-bit
// variable. The types and helper functions in the output are defined in fakedriver/ptx.h. For example:
//
//	add.s32 %r3, %r1, %r2;   becomes   r_r3 = s32(s32((u64)r_r1) + s32((u64)r_r2));
//	@%p1 bra $L__BB0_2;      becomes   if (r_p1) goto $L__BB0_2;
package main

import (
	"fmt"
	"io"
	"log"
	"os"
	"regexp"
	"strconv"
	"strings"
)

func main() {
	source, err := io.ReadAll(os.Stdin)
	if err != nil {
		log.Fatal(err)
	}
	code, err := translate(string(source))
	if err != nil {
		log.Fatal(err)
	}
	if _, err := os.Stdout.WriteString(code); err != nil {
		log.Fatal(err)
	}
}

// The syntax of PTX, as far as the compiler uses it for these kernels.
var (
	// Comments, optimization hints and a register that no instruction uses.
	ignoredRE = regexp.MustCompile(`//.*|\.pragma.*|\.reg .b32 temp_param_reg;`)
	// ".func (RESULT) NAME(PARAMETERS) { BODY }". A kernel has ".entry" and no result.
	functionRE = regexp.MustCompile(`(?s)\.(entry|func)\s+(\([^)]*\))?\s*(\w+)(\([^)]*\))\s*\{(.*?)\n\}`)
	// ".param .align 8 .b8 NAME[SIZE]" or ".param .b32 NAME".
	parameterRE = regexp.MustCompile(`\.param (?:\.align \d+ )?\.\w+ (\w+)(?:\[(\d+)\])?`)
	// A brace, a label, or anything up to a semicolon.
	statementRE = regexp.MustCompile(`[{}]|\$\w+:|\S[^;]*;`)
	// ".b32 %PREFIX<COUNT>".
	registersRE = regexp.MustCompile(`^\.\w+ %(\w+)<(\d+)>$`)
	// A vector such as "{%r1, %r2}", or a scalar.
	operandRE = regexp.MustCompile(`\{[^}]*\}|[^\s,()]+`)
	// A special register such as "%tid.x".
	specialRE = regexp.MustCompile(`%(\w+)\.x`)
	// The prefix of a floating-point constant, which is given by its bits, as in "0f3F800000".
	hexFloatRE = regexp.MustCompile(`^0[fd]`)
	// The name of a load or store, such as "ld.global.v2".
	accessRE = regexp.MustCompile(`^(ld|st)\.(global|param)(\.v[24])?$`)
	// "cvt.rn.RESULT" or "cvt.RESULT".
	conversionRE = regexp.MustCompile(`^cvt(?:\.rn)?\.(\w+)$`)
)

// outputFormat takes the functions, the entries of the kernel table and the PTX source.
const outputFormat = `#include "ptx.h"
namespace ptx {
%sconst kernel kernels[] = {%s{}};
const char source[] = %q;
}
`

// translate returns the definitions that fakedriver/ptx.h declares.
func translate(source string) (string, error) {
	var code, kernelTable strings.Builder
	for _, f := range parseFunctions(source) {
		if err := f.writeDefinition(&code); err != nil {
			return "", err
		}
		if f.isKernel {
			fmt.Fprintf(&kernelTable, "{%q, %s, %s},\n", f.name, f.parameters[0].size, f.name)
		}
	}
	return fmt.Sprintf(outputFormat, &code, &kernelTable, source), nil
}

// A function is a kernel or a function that kernels call.
type function struct {
	name       string
	isKernel   bool
	parameters []parameter // starting with the result, if there is one
	body       string
}

type parameter struct {
	name string
	size string // in bytes; only for an array, which represents a struct
}

func parseFunctions(source string) []function {
	source = ignoredRE.ReplaceAllString(source, "")

	var functions []function
	for _, match := range functionRE.FindAllStringSubmatch(source, -1) {
		f := function{isKernel: match[1] == "entry", name: match[3], body: match[5]}
		resultAndParameters := match[2] + match[4]
		for _, p := range parameterRE.FindAllStringSubmatch(resultAndParameters, -1) {
			f.parameters = append(f.parameters, parameter{name: p[1], size: p[2]})
		}
		functions = append(functions, f)
	}
	return functions
}

// writeDefinition writes f as a C++ function. PTX accesses parameters and results with loads and stores,
// so they become pointers.
func (f function) writeDefinition(code *strings.Builder) error {
	fmt.Fprintf(code, "static void %s(const thread &self", f.name)
	for _, p := range f.parameters {
		fmt.Fprintf(code, ", char *%s", p.name)
	}
	code.WriteString(") {\n")

	for _, statement := range statementRE.FindAllString(f.body, -1) {
		words := strings.Fields(strings.TrimSuffix(statement, ";"))
		line := translateStatement(strings.Join(words, " "))
		if line == unsupported {
			return fmt.Errorf("%s: unsupported statement %q", f.name, statement)
		}
		code.WriteString(line + ";\n")
	}

	code.WriteString("}\n")
	return nil
}

// unsupported is the translation of a statement that this program does not know.
const unsupported = ""

// translateStatement translates a statement that has single spaces and no semicolon.
func translateStatement(statement string) string {
	opcode, rest, _ := strings.Cut(statement, " ")
	operands := operandRE.FindAllString(rest, -1)
	isLabel := strings.HasSuffix(statement, ":")
	predicate, isConditional := strings.CutPrefix(opcode, "@")

	switch {
	case statement == "{", statement == "}", isLabel:
		return statement
	case statement == "ret":
		return "return"
	case opcode == ".reg":
		return declareRegisters(rest)
	case opcode == ".param": // an argument or the result of the next call; none is larger than 16 bytes
		name := parameterRE.FindStringSubmatch(statement)[1]
		return "alignas(16) char " + name + "[16]"
	case opcode == "bra", opcode == "bra.uni":
		return "goto " + rest
	case isConditional && operands[0] == "bra":
		return fmt.Sprintf("if (%s) goto %s", translateScalar(predicate), operands[1])
	case opcode == "call.uni":
		hasResult := strings.HasPrefix(rest, "(")
		return translateCall(operands, hasResult)
	}

	// All other opcodes end with a type, as in "mul.lo.s32".
	dot := strings.LastIndex(opcode, ".")
	if dot <= 0 {
		return unsupported
	}
	return translateInstruction(opcode[:dot], opcode[dot+1:], operands)
}

// declareRegisters defines a range of registers, such as ".b32 %r<19>". All registers have 64 bits.
func declareRegisters(declaration string) string {
	match := registersRE.FindStringSubmatch(declaration)
	if match == nil {
		return unsupported
	}
	prefix := match[1]
	count, _ := strconv.Atoi(match[2])

	names := make([]string, count)
	for i := range names {
		names[i] = fmt.Sprint("r_", prefix, i)
	}
	return "u64 " + strings.Join(names, ", ")
}

// translateCall translates the operands "(RESULT), NAME, (ARGUMENTS)" or "NAME, (ARGUMENTS)".
func translateCall(operands []string, hasResult bool) string {
	if hasResult { // it becomes the first argument
		operands[0], operands[1] = operands[1], operands[0]
	}
	name := operands[0]
	arguments := operands[1:]
	return fmt.Sprintf("%s(self, %s)", name, strings.Join(arguments, ", "))
}

// expressions defines the instructions whose result has their own type, T. A to D are the values of the
// source operands, and N is the number of bits in T.
var expressions = map[string]string{
	"mov":            "A",
	"cvta.to.global": "A", // the fake GPU has a single address space
	"selp":           "C ? A : B",

	"neg":    "-A",
	"add":    "A + B",
	"sub":    "A - B",
	"mul.lo": "A * B",
	"div":    "A / B",
	"rem":    "A % B",
	"min":    "A < B ? A : B",
	"max":    "A < B ? B : A",

	// "rn" rounds to nearest even, as C++ does.
	"add.rn": "A + B",
	"mul.rn": "A * B",
	"div.rn": "A / B",

	"not": "A ^ (T)-1",
	"and": "A & B",
	"or":  "A | B",
	"xor": "A ^ B",

	// Unlike C++, PTX defines shifts by N or more bits.
	"shl": "(u32)B < N ? A << (u32)B : 0",
	"shr": "(u32)B < N ? A >> (u32)B : -(A < 0)",

	"prmt": "permute(A, B, C)",
	"bfi":  "insert_field(A, B, C, D)",
	"bfe":  "(T)(A << (N - B - C)) >> (N - C)", // extracts C bits at position B
}

// comparisons is like expressions for the instructions that set a predicate.
var comparisons = map[string]string{
	"setp.eq":  "A == B",
	"setp.ne":  "A < B || A > B", // unlike !=, this is false for a NaN
	"setp.lt":  "A < B",
	"setp.le":  "A <= B",
	"setp.gt":  "A > B",
	"setp.ge":  "A >= B",
	"setp.nan": "A != A || B != B",
}

// translateInstruction translates the instruction name.typ. Its first operand is the destination.
func translateInstruction(name, typ string, operands []string) string {
	bits, _ := strconv.Atoi(typ[1:]) // 0 for "pred"

	if accessRE.MatchString(name) {
		isLoad := strings.HasPrefix(name, "ld")
		return translateAccess(isLoad, typ, bits, operands)
	}
	if name == "mov" && (isVector(operands[0]) || isVector(operands[1])) {
		return translateVectorMove(bits, translateElements(operands[0]), translateElements(operands[1]))
	}

	expression, resultType := lookUp(name, typ, bits)
	if expression == unsupported {
		return unsupported
	}

	replacements := []string{"T", typ, "N", strconv.Itoa(bits)}
	for i, source := range operands[1:] {
		placeholder := string(rune('A' + i))
		replacements = append(replacements, placeholder, fromRegister(typ, translateScalar(source)))
	}
	result := strings.NewReplacer(replacements...).Replace(expression)
	return translateScalar(operands[0]) + " = " + toRegister(resultType, result)
}

// lookUp returns the expression of the instruction name.typ and the type of its result.
func lookUp(name, typ string, bits int) (expression, resultType string) {
	if match := conversionRE.FindStringSubmatch(name); match != nil {
		return "A", match[1]
	}
	if name == "mul.wide" {
		signedness := typ[:1]
		return "(u64)A * B", fmt.Sprint(signedness, 2*bits)
	}
	if comparison, ok := comparisons[name]; ok {
		return comparison, "pred"
	}
	return expressions[name], typ
}

// fromRegister returns an expression for the value of type typ whose bits are in a register or constant.
func fromRegister(typ, register string) string {
	if isFloat(typ) {
		return fmt.Sprintf("%s_value((u64)%s)", typ, register)
	}
	return fmt.Sprintf("%s((u64)%s)", typ, register)
}

// toRegister returns an expression for the bits of value after its conversion to typ.
func toRegister(typ, value string) string {
	if isFloat(typ) {
		return fmt.Sprintf("%s_bits(%s)", typ, value)
	}
	return fmt.Sprintf("%s(%s)", typ, value)
}

func isFloat(typ string) bool { return strings.HasPrefix(typ, "f") }

func isVector(operand string) bool { return strings.HasPrefix(operand, "{") }

// translateAccess translates "ld VALUES, [ADDRESS]" or "st [ADDRESS], VALUES".
func translateAccess(isLoad bool, typ string, bits int, operands []string) string {
	address, vector := operands[0], operands[1]
	if isLoad {
		address, vector = vector, address
	}
	values := translateElements(vector)
	size := len(values) * bits / 8
	if isFloat(typ) {
		typ = fmt.Sprint("b", bits) // registers hold the bits, so do not convert
	}

	code := fmt.Sprintf("{ auto p = (%s *)aligned((u64)%s, %d); ", typ, translateScalar(address), size)
	for i, value := range values {
		if isLoad {
			code += fmt.Sprintf("%s = p[%d]; ", value, i)
		} else {
			code += fmt.Sprintf("p[%d] = %s; ", i, value)
		}
	}
	return code + "}"
}

// translateVectorMove packs or unpacks a register of the given size. It concatenates the sources, with
// the first in the lowest bits, and divides the result among the destinations.
func translateVectorMove(bits int, destinations, sources []string) string {
	code := "{ u64 x = 0; "

	sourceBits := bits / len(sources)
	for i, source := range sources {
		code += fmt.Sprintf("x |= (u64)(u%d)%s << %d; ", sourceBits, source, i*sourceBits)
	}

	destinationBits := bits / len(destinations)
	for i, destination := range destinations {
		code += fmt.Sprintf("%s = (u%d)(x >> %d); ", destination, destinationBits, i*destinationBits)
	}
	return code + "}"
}

// translateElements translates the elements of a vector operand. A scalar counts as one element.
func translateElements(operand string) []string {
	var elements []string
	for element := range strings.SplitSeq(strings.Trim(operand, "{}"), ",") {
		elements = append(elements, translateScalar(element))
	}
	return elements
}

// translateScalar translates a register, a constant or an address such as "[%rd1+8]".
func translateScalar(operand string) string {
	operand = strings.Trim(operand, "[] ")
	operand = hexFloatRE.ReplaceAllString(operand, "0x")
	operand = specialRE.ReplaceAllString(operand, "self.$1")
	return strings.ReplaceAll(operand, "%", "r_")
}
