namespace Skein.Hosting.Observability;

/// <summary>A problem that diagnosis found in a run, with its evidence and remedy.</summary>
/// <param name="Cause">The kind of problem, for example <c>straggler</c>; docs/operate/monitoring.md lists all kinds.</param>
/// <param name="Evidence">The observations that show the problem.</param>
/// <param name="Remedy">What to do.</param>
internal sealed record Finding(string Cause, string Evidence, string Remedy)
{
    /// <summary>The rank where the problem started; null if it is not specific to one rank.</summary>
    public int? Rank { get; init; }

    /// <summary>
    /// The phase in which time is lost: <c>data</c>, <c>forward</c>, <c>backward</c>, <c>communication</c>, <c>optimizer</c> or
    /// <c>checkpoint</c>.
    /// </summary>
    public string? Phase { get; init; }

    /// <summary>The first step (one-based) in which the problem appears.</summary>
    public long? SinceStep { get; init; }

    /// <summary>The time that the problem has cost so far, in seconds; null if unknown.</summary>
    public double? CostSeconds { get; init; }

    /// <summary>
    /// The estimated fraction of the run's time, from 0 to 1, that fixing the problem would save, found by replaying the step timings
    /// without it; null if unknown.
    /// </summary>
    public double? ExpectedGain { get; init; }

    /// <summary>Alternative remedies with their expected gains; empty if there is only one remedy.</summary>
    public IReadOnlyList<Remedy> Remedies { get; init; } = [];
}

/// <summary>One possible remedy for a finding, with its expected gain.</summary>
/// <param name="What">The suggested action.</param>
/// <param name="ExpectedGain">The estimated fraction of the run's time, from 0 to 1, that this remedy would save.</param>
internal sealed record Remedy(string What, double ExpectedGain);
