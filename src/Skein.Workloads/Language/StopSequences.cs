namespace Skein.Workloads.Language;

/// <summary>Ends a text that arrives in pieces before its first stop sequence, and holds back what may be the start of one.</summary>
/// <param name="sequences">The stop sequences, none of which is empty.</param>
internal sealed class StopSequences(IReadOnlyList<string> sequences)
{
    private string held = "";

    /// <summary>Whether the text has ended at a stop sequence.</summary>
    public bool IsFound { get; private set; }

    /// <summary>Takes the next piece, and returns the text that is now known to precede any stop sequence.</summary>
    public string Filter(string piece, bool isLast)
    {
        string text = held + piece;
        int? start = FindFirst(text, sequences);
        IsFound = start is not null;
        int end = start ?? (isLast ? text.Length : FindPossibleStart(text, sequences));
        held = text[end..];
        return text[..end];
    }

    /// <summary>Returns the index of the first sequence in a text; null if it has none.</summary>
    public static int? FindFirst(string text, IReadOnlyList<string> sequences) =>
        sequences.Select(sequence => (int?)text.IndexOf(sequence, StringComparison.Ordinal)).Where(static at => at >= 0).Min();

    /// <summary>Returns the index from which the end of a text may be the start of a sequence; else the text's length.</summary>
    public static int FindPossibleStart(string text, IReadOnlyList<string> sequences)
    {
        int start = 0;
        while (start < text.Length && !sequences.Any(sequence => sequence.AsSpan().StartsWith(text.AsSpan(start)))) start++;
        return start;
    }
}
