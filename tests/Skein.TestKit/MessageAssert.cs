namespace Skein.TestKit;

/// <summary>Checks the values in a message without depending on its phrasing.</summary>
public static class MessageAssert
{
    /// <summary>Asserts that a message contains the given values in order. A value does not match inside a longer word or number.</summary>
    /// <param name="values">The names, numbers and flags, separated by "…".</param>
    /// <param name="message">The text of an exception, a finding or a line of output.</param>
    public static void Names(string values, string? message)
    {
        int from = 0;
        foreach (string value in values.Split('…', StringSplitOptions.RemoveEmptyEntries))
        {
            int found = Find(message ?? "", value, from);
            if (found < 0) throw new InvalidOperationException($"expected '{values}', but '{value}' is missing in: {message}");
            from = found + value.Length;
        }
    }

    private static int Find(string text, string value, int from)
    {
        for (int at = from; (at = text.IndexOf(value, at, StringComparison.Ordinal)) >= 0; at++)
        {
            if (IsBoundary(text, at) && IsBoundary(text, at + value.Length)) return at;
        }

        return -1;
    }

    private static bool IsBoundary(string text, int at) =>
        at == 0 || at == text.Length || !char.IsLetterOrDigit(text[at - 1]) || !char.IsLetterOrDigit(text[at]);
}
