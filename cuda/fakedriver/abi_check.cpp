// Compiles only if abi.h agrees with cuda.h on the constants, the symbols and the parameter sizes.
#include <cuda.h>

#include <cstdint>
#include <type_traits>

// matches compares the sizes of two parameter types and, for typed pointers, of their targets.
template <class Ours, class Theirs> constexpr bool matches() {
	using OurTarget = std::remove_pointer_t<Ours>;
	using TheirTarget = std::remove_pointer_t<Theirs>;

	if constexpr (!std::is_pointer_v<Ours>) {
		return sizeof(Ours) == sizeof(Theirs);
	} else if constexpr (std::is_void_v<OurTarget> || std::is_void_v<TheirTarget>) {
		return std::is_pointer_v<Theirs>;
	} else {
		return std::is_pointer_v<Theirs> && sizeof(OurTarget) == sizeof(TheirTarget);
	}
}

// compatible reports whether all parameters of two functions match.
template <class... Ours, class... Theirs> constexpr bool compatible(int (*)(Ours...), CUresult (*)(Theirs...)) {
	return (matches<Ours, Theirs>() && ...);
}

// cuda.h redirects a superseded symbol to its successor with a macro, which makes the name longer.
// #symbol is the name before macro expansion, and TEXT(symbol) the name after it.
#define TEXT(x) #x
#define CONSTANT(name, value) static_assert(name == value, #name);
#define FUNCTION(symbol, parameters, arguments) \
	static_assert(sizeof(#symbol) == sizeof(TEXT(symbol)), #symbol " is superseded"); \
	static_assert(compatible((int (*) parameters) nullptr, symbol), #symbol);
#include "../abi.h"
