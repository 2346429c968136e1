// Package archtest holds the rules of the house as tests: which package may import
// which, and what every package must have.
package archtest
