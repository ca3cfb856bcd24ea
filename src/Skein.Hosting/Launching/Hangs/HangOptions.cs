using Skein.Hosting.Observability;

namespace Skein.Hosting.Launching.Hangs;

/// <summary>
/// Configures hang detection. A job counts as hung when no rank completes a collective or training step for the given time. If the ranks
/// record neither, console output counts as progress instead.
/// </summary>
/// <param name="After">The time without progress; choose more than the longest step, evaluation or checkpoint.</param>
/// <param name="EndsJob">Whether a hang fails the job.</param>
/// <param name="Found">Receives the report.</param>
internal sealed record HangOptions(TimeSpan After, bool EndsJob, Action<HangReport> Found);

/// <summary>The state of this node's ranks during a hang.</summary>
/// <param name="Silence">The time without progress.</param>
/// <param name="Findings">What <see cref="Diagnosis"/> says.</param>
/// <param name="Ranks">Each rank of this node, in order.</param>
internal sealed record HangReport(TimeSpan Silence, IReadOnlyList<Finding> Findings, IReadOnlyList<HungRank> Ranks);

/// <summary>A rank that made no progress.</summary>
/// <param name="Rank">Its number.</param>
/// <param name="At">Its training thread's stack, innermost frame first, or why that is unavailable.</param>
/// <param name="StacksFile">The file with all its stacks, <c>rank-N.stacks</c> in the run directory; null if there is none.</param>
internal sealed record HungRank(int Rank, IReadOnlyList<string> At, string? StacksFile);
