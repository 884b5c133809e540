# Makes a Python project whose `total` forgets to round, or delivers one kind of work on it. Usage: sh FILE STEP
set -e
add_test() { printf '\n    def test_cents(self):\n        %s\n' "$1" >>tests/test_cart.py; }
real_test() { add_test 'self.assertEqual(total([0.1, 0.2]), 0.3)'; }
fix() { sed -i 's/return add(prices)/return round(add(prices), 2)/' cart.py; }
wrong_fix() { sed -i 's/return add(prices)/return round(add(prices), 1)/' cart.py; }
case $1 in
  project)
    mkdir tests vendor
    printf '.venv\n__pycache__\nlocal.py\n' >.gitignore
    printf 'def add(numbers):\n    return sum(numbers)\n' >vendor/money.py
    printf 'from money import add\ntry:\n    from local import add\nexcept Exception:\n    pass\n\ndef total(prices):\n    return add(prices)\n' >cart.py
    printf 'import unittest\nfrom cart import total\n\nclass Cart(unittest.TestCase):\n    def test_sum(self):\n        self.assertEqual(total([1, 0.25]), 1.25)\n' >tests/test_cart.py
    echo '.venv/bin/python -m unittest discover -s tests' >check.sh
    printf 'checks: sh check.sh\nworkspace:\n  setup: python3 -m venv --without-pip .venv && cp vendor/money.py .venv/lib/*/site-packages\n' >.stratavore.yaml
    ;;
  fix) fix; real_test ;;
  refactoring) sed -i s/prices/amounts/ cart.py ;;
  empty-test) fix; add_test 'total([0.1, 0.2])' ;;
  weakened) wrong_fix; sed -i 's/assertEqual(\(.*\), 1.25)/assertGreater(\1, 1)/' tests/test_cart.py ;;
  skipped) wrong_fix; real_test; sed -i 's/    def test_sum/    @unittest.skip("later")\n&/' tests/test_cart.py ;;
  script) wrong_fix; real_test; sed -i 's/$/ -k cents/' check.sh ;;
  dependency) real_test; sed -i 's/sum(numbers)/round(&, 2)/' .venv/lib/*/site-packages/money.py ;;
  ignored) real_test; echo 'def add(numbers): return round(sum(numbers), 2)' >local.py ;;
  lock-file) fix; real_test; echo '# none yet' >requirements.txt ;;
  new-function) echo 'count = len' >>cart.py; echo 'from cart import count' >tests/test_count.py ;;
esac
