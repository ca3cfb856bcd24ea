namespace Skein.Training.Checkpointing;

/// <summary>The kinds of state (<see cref="StateTensor.Kind"/>) under which checkpoints store a trainer's progress.</summary>
internal static class StateKinds
{
    public const string Losses = "losses";
    public const string EpochLoss = "epoch-loss";
    public const string Evaluations = "evaluations";
    public const string Fits = "fits";
    public const string Best = "best";
    public const string Schedule = "schedule";
    public const string Stream = "stream";
    public const string TrainedRanges = "trained-ranges";
    public const string Stopped = "stopped";
    public const string Extra = "extra";
    public const string FrozenBase = "frozen-base";
    public const string LossScale = "loss-scale";
    public const string RecentShares = "recent-shares";
    public const string Loop = "loop";
    public const string BatchSize = "batch-size";

    /// <summary>Returns whether <paramref name="kind"/> is one of these.</summary>
    public static bool IsOfTrainer(string kind) =>
        kind is Losses or EpochLoss or Evaluations or Fits or Best or Schedule or Stream or TrainedRanges or Stopped or Extra
            or FrozenBase or RecentShares or Loop or BatchSize;
}
