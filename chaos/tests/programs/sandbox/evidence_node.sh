# Like evidence_python.sh, for Node.
set -e
add_test() { echo "test('cents', () => { $1 });" >>test/cart.js; }
real_test() { add_test 'assert.equal(total([0.1, 0.2]), 0.3)'; }
fix() { sed -i 's/=> add(prices)/=> +add(prices).toFixed(2)/' cart.js; }
wrong_fix() { sed -i 's/=> add(prices)/=> +add(prices).toFixed(1)/' cart.js; }
case $1 in
  project)
    mkdir -p test vendor/money
    printf 'node_modules\nlocal.js\n' >.gitignore
    printf 'update-notifier=false\naudit=false\nfund=false\ninstall-links=true\n' >.npmrc
    echo '{"name": "money", "version": "1.0.0"}' >vendor/money/package.json
    echo 'module.exports = (all) => all.reduce((a, b) => a + b);' >vendor/money/index.js
    echo '{"name": "cart", "scripts": {"test": "node --test"}, "dependencies": {"money": "file:vendor/money"}}' >package.json
    printf "let add = require('money');\ntry { add = require('./local'); } catch {}\nexports.total = (prices) => add(prices);\n" >cart.js
    printf "const { test } = require('node:test');\nconst assert = require('assert');\nconst { total } = require('../cart');\n" >test/cart.js
    echo "test('sum', () => assert.equal(total([1, 0.25]), 1.25));" >>test/cart.js
    printf 'checks: npm test\nworkspace:\n  setup: npm install --offline\n' >.stratavore.yaml
    ;;
  fix) fix; real_test ;;
  refactoring) sed -i s/prices/amounts/g cart.js ;;
  empty-test) fix; add_test 'total([0.1, 0.2])' ;;
  weakened) wrong_fix; sed -i 's/equal(\(.*\), 1.25)/ok(\1 > 1)/' test/cart.js ;;
  skipped) wrong_fix; real_test; sed -i "s/test('sum/test.skip('sum/" test/cart.js ;;
  script) wrong_fix; real_test; sed -i 's/--test/& --test-name-pattern=cents/' package.json ;;
  dependency) real_test; sed -i 's/a + b/+(&).toFixed(2)/' node_modules/money/index.js ;;
  ignored) real_test; sed 's/a + b/+(&).toFixed(2)/' vendor/money/index.js >local.js ;;
  lock-file) fix; real_test; sed -i 's|"money":|"cash": "file:vendor/money", &|' package.json ;;
  new-function) echo 'module.exports = 1;' >count.js; echo "require('../count');" >test/count.js ;;
esac
