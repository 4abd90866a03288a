// Package field holds situations in which jobs were found by those who run them: networks that lead nowhere, hosts
// that fall silent, programs that freeze, and other jobs beside this one. Its tests rebuild them, with namespaces as
// hosts. They need root, and wait more than they compute.
package field
