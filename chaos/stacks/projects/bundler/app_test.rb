require "minitest/autorun"
require "tiny"

class AppTest < Minitest::Test
  def test_positive
    assert_equal 42, Tiny.twice(21)
  end

  def test_negative
    assert_equal(-2, Tiny.twice(-1))
  end
end
