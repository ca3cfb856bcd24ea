namespace Skein.Cli.Tests;

/// <summary>Recognizes the lines in which a job shows its steps, as a user sees them.</summary>
internal static class ProgressLine
{
    public static bool Matches(string line) => line.Split(' ')[0] is "epoch" or "round" or "candidate" or "iteration" or "pass";
}
