namespace Skein.TestKit;

/// <summary>What has changed on purpose since the releases' transcripts were recorded. The transcripts are never edited.</summary>
internal static class ReleaseChanges
{
    /// <summary>Flags that no longer exist, each with one value. A run has stored what they chose.</summary>
    public static IReadOnlyList<string> RemovedFlags { get; } = ["--data-rules"];
}
