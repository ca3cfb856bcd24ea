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
        int[] starts = [.. sequences.Select(sequence => text.IndexOf(sequence, StringComparison.Ordinal)).Where(static at => at >= 0)];
        IsFound = starts.Length > 0;
        int end = IsFound ? starts.Min() : isLast ? text.Length : FindPossibleStart(text);
        held = text[end..];
        return text[..end];
    }

    private int FindPossibleStart(string text)
    {
        int start = 0;
        while (start < text.Length && !sequences.Any(sequence => sequence.AsSpan().StartsWith(text.AsSpan(start)))) start++;
        return start;
    }
}
