package app

import (
	"testing"

	"listed.test/tiny"
)

func TestPositive(t *testing.T) {
	if got := tiny.Twice(21); got != 42 {
		t.Fatal(got)
	}
}

func TestNegative(t *testing.T) {
	if got := tiny.Twice(-1); got != -2 {
		t.Fatal(got)
	}
}
