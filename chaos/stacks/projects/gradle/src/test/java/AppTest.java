import static org.junit.Assert.assertEquals;

import org.junit.Test;
import tiny.Tiny;

public class AppTest {
    @Test
    public void positive() {
        assertEquals(42, Tiny.twice(21));
    }

    @Test
    public void negative() {
        assertEquals(-2, Tiny.twice(-1));
    }
}
