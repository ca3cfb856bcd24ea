namespace Skein.Workloads.FineTuning;

/// <summary>The counts of the rows of one or more segments of examples. Serializable.</summary>
/// <param name="Unused">The columns of which no row was used.</param>
/// <param name="EndTokens">The tokens that end the answers and the documents.</param>
/// <param name="Skipped">The number of bad rows.</param>
internal sealed record ExampleTally(string[] Unused, int[] EndTokens, long Skipped)
{
    /// <summary>The number of examples, including the dropped ones.</summary>
    public long Rows { get; init; }

    public long Truncated { get; init; }

    /// <summary>The number of examples of whose answer nothing fits into the context.</summary>
    public long Dropped { get; init; }

    /// <summary>The length of the longest truncated example.</summary>
    public int Longest { get; init; }

    public bool UsedTemplate { get; init; }

    public PromptSurvey Survey { get; init; } = new();

    public ExampleTally Add(ExampleTally other) =>
        new([.. Unused.Intersect(other.Unused)], [.. EndTokens.Union(other.EndTokens).Order()], Skipped + other.Skipped)
        {
            Rows = Rows + other.Rows,
            Truncated = Truncated + other.Truncated,
            Dropped = Dropped + other.Dropped,
            Longest = Math.Max(Longest, other.Longest),
            UsedTemplate = UsedTemplate || other.UsedTemplate,
            Survey = Survey.Merge(other.Survey),
        };
}
