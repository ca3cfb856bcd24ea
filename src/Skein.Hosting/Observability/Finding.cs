namespace Skein.Hosting.Observability;

/// <summary>Something that is wrong with a run.</summary>
/// <param name="Cause">What it is, for example <c>straggler</c>; docs/how-to/debug-a-run.md lists all.</param>
/// <param name="Evidence">What shows it, with numbers and places.</param>
/// <param name="Remedy">What to do.</param>
public sealed record Finding(string Cause, string Evidence, string Remedy)
{
    /// <summary>The rank that it began on; null where it is not one rank's.</summary>
    public int? Rank { get; init; }

    /// <summary>
    /// The phase that the time goes to: <c>data</c>, <c>forward</c>, <c>backward</c>, <c>communication</c>, <c>optimizer</c> or
    /// <c>checkpoint</c>.
    /// </summary>
    public string? Phase { get; init; }

    /// <summary>The first step that shows it, from 1.</summary>
    public long? SinceStep { get; init; }

    /// <summary>The seconds that it has cost the run so far; null where that is not known.</summary>
    public double? CostSeconds { get; init; }

    /// <summary>
    /// The part of the run's time that it would take less without, from 0 to 1, as its steps show when they are replayed without the cause;
    /// null where that is not known.
    /// </summary>
    public double? ExpectedGain { get; init; }

    /// <summary>The remedies that there are, each with what it would gain; empty where there is but one thing.</summary>
    public IReadOnlyList<Remedy> Remedies { get; init; } = [];
}

/// <summary>One of several things to do.</summary>
/// <param name="What">That is.</param>
/// <param name="ExpectedGain">As <see cref="Finding.ExpectedGain"/>.</param>
public sealed record Remedy(string What, double ExpectedGain);
