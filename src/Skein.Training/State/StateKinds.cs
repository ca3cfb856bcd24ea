using Skein.Training.Callbacks;
using Skein.Training.Checkpointing;

namespace Skein.Training.State;

/// <summary>The kinds of state (<see cref="StateTensor.Kind"/>) under which checkpoints store a trainer's progress.</summary>
/// <remarks>
/// <c>frozen-base</c> is the fingerprint of a LoRA run's frozen parameters, and <c>loss-scale</c> the loss scale of float16 training.
/// <c>strategy.auto.method</c> holds the current method of <c>--strategy auto</c>.
/// A <c>DistributedLoop</c> stores two int64 tensors. <c>strategy.loop</c> has the seed and the position in the program's nested loops.
/// <c>strategy.loop.schedules</c> has the bits of doubles: for each optimizer, the initial and then the current values of its
/// hyperparameters, its scheduler's fields and its parameters' <c>requires_grad</c>. From the second model on, the names of model n start
/// with <c>model-n.</c>. With registered state, <c>strategy.loop.ranks</c> has the world size; see <see cref="RankLocalState"/>.
/// <c>strategy.loop.gradient.model-n.NAME</c> are the gradients of an outermost loop that has ended during gradient accumulation.
/// </remarks>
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

    /// <summary>Marks a run that keeps the batch size 64 with a loader.</summary>
    public const string BatchSize = "batch-size";

    /// <summary>Returns whether <paramref name="kind"/> is one of these.</summary>
    public static bool IsOfTrainer(string kind) =>
        kind is Losses or EpochLoss or Evaluations or Fits or Best or Schedule or Stream or TrainedRanges or Stopped or Extra
            or FrozenBase or RecentShares or Loop or BatchSize;
}
