namespace Skein.Jobs;

// The options of --task anomaly.
public sealed partial record JobSpec
{
    /// <summary>Share of the normal rows that a detector may flag: above 0 and at most 0.5. Default: 0.01.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Model, "--false-alarm-rate", "F", "Share of the normal rows that --task anomaly may flag [default: 0.01]",
        Above = 0, AtMost = 0.5, For = StrategySet.All, IsAdjustable = true)]
    public double? FalseAlarmRate { get; init; }
}
