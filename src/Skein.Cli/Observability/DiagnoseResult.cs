using Skein.Hosting.Observability;

namespace Skein.Cli.Observability;

/// <summary>The JSON result of <c>skein diagnose</c>.</summary>
/// <param name="RunDirectory">The absolute path or the URL of the run.</param>
/// <param name="Findings">The problems that were found; empty if there are none.</param>
/// <param name="Verdict"><c>problems</c> if there are findings, <c>inconclusive</c> if there are only notes, or <c>healthy</c>.</param>
/// <param name="Notes">The parts of the run that could not be judged, each with the reason.</param>
/// <param name="SkippedChecks">
/// The reason why the ranks' gradients could not be compared, if that is so. This alone changes neither the verdict nor the exit code.
/// </param>
internal sealed record DiagnoseResult(
    string RunDirectory, IReadOnlyList<Finding> Findings, string Verdict, IReadOnlyList<string> Notes, IReadOnlyList<string> SkippedChecks);
