namespace Skein.TestKit;

/// <summary>What has changed on purpose since the releases' transcripts were recorded. The transcripts are never edited.</summary>
internal static class ReleaseChanges
{
    private const string Losses = "loss_history test_loss";

    // The fields must still exist with their types, and ReleasedRowTests still compares the rows of the resumed runs.
    private static readonly (string Scenario, string CommandPart, string Fields)[] ChangedValues =
    [
        // A new run from an old job.json gets today's preprocessing and recipe.
        ("e6fa931b/splits", "--config", Losses),
        ("e6fa931b/rotated-photos", "--config", Losses),
        ("347dc2e8/built-in-language-model", "--config", Losses),

        // A resumed run gets today's training: DiLoCo's outer momentum, a detector's augmentation, a blend's models, a short warm-up.
        ("a12f0976/local-sgd", "--resume", Losses),
        ("e6fa931b/detection", "--resume", Losses),
        ("e6fa931b/blend", "--resume", "loss_history"),
        ("347dc2e8/built-in-language-model", "--resume", Losses),

        // It also gets today's scoring, intervals and threshold.
        ("e6fa931b/forecast", "--resume", "test_metrics test_intervals"),
        ("e6fa931b/forecast", "evaluate run ", "metrics"),
        ("331e1596/periods", "--resume", "test_metrics"),
        ("331e1596/anomaly", "--resume", "test_metrics"),
    ];

    /// <summary>Flags that no longer exist, each with one value. A run has stored what they chose.</summary>
    public static IReadOnlyList<string> RemovedFlags { get; } = ["--data-rules"];

    /// <summary>Returns a scenario's command without the promise to reproduce the values that have changed.</summary>
    public static RecordedCommand Apply(string scenario, RecordedCommand command)
    {
        IEnumerable<string> changed = ChangedValues
            .Where(change => change.Scenario == scenario && command.Command.Contains(change.CommandPart, StringComparison.Ordinal))
            .SelectMany(static change => change.Fields.Split(' '));
        return command with { Same = string.Join(' ', command.Same.Split(' ').Except(changed)) };
    }
}
