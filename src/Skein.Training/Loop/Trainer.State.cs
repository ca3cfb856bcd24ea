using Skein.Training.Checkpointing;
using Skein.Training.Elastic;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>What a training has learned, out and in.</content>
public partial class Trainer<TBatch>
{
    private TrainingState? restoring;
    private bool isPrepared;

    /// <summary>Told of the state before each step; null: nobody keeps it.</summary>
    internal StateMirror? Mirror { get; set; }

    /// <summary>The ranks' knowledge of those who come and go; null: nobody does.</summary>
    internal GenerationLog? Generation { get; set; }

    /// <summary>True if <see cref="Memory"/> has something to tell, and has taken all that it was to go on from.</summary>
    internal bool HasState => isPrepared && restoring is null && resumed is null;

    /// <summary>
    /// Returns this rank's part of the training state: model, optimizer, strategy and <see cref="Position"/>. The tensors are views that
    /// the caller disposes; use <see cref="StateTensor.Copy"/> to keep them beyond the next step. Call it between fits or in
    /// <see cref="StepCompleted"/>, after the same step on all ranks.
    /// </summary>
    /// <exception cref="InvalidOperationException">No fit has started, or the strategy has messages in flight.</exception>
    /// <exception cref="NotSupportedException">The optimizer does not expose its state.</exception>
    public IReadOnlyList<StateTensor> State() => [.. Parts(), .. Schedules.State()];

    /// <summary>
    /// Makes the next call start from <paramref name="state"/>, which may come from another world size or strategy. Every rank calls it
    /// with the same state. Settings such as learning rates are not restored, and missing optimizer state is initialized.
    /// </summary>
    public void Restore(TrainingState state)
    {
        ArgumentNullException.ThrowIfNull(state);
        restoring = state;
    }

    /// <summary><see cref="State"/>, and what else a fit needs to go on as if it had never stopped.</summary>
    internal IReadOnlyList<StateTensor> Memory() =>
        [.. State(), .. tally?.State() ?? [], .. ValidationState(), .. fits.State(), RankGenerator.State(Strategy)];

    /// <summary>Lets the first fit go on from others' <see cref="Memory"/> as if nothing had happened; null if there is none.</summary>
    internal void GoOn(TrainingState? memory)
    {
        restoring = resumed = memory;
        goesOn = true;
    }

    /// <summary>The state of this rank when the ranks last compared it, where they come and go; null: they have not.</summary>
    internal LiveState? Agreed { get; private set; }

    /// <summary>Keeps what the ranks go back to after a loss; where they compare their copies, only what they have found equal.</summary>
    private void KeepForLosses()
    {
        if (Generation is null || (VerifyReplicas is not null && comparedAfter != Position.TotalSteps)) return;
        Mirror?.Take(Position.TotalSteps, Memory);
        if (Mirror is not null || VerifyReplicas is null) return;
        Agreed?.Dispose();
        Agreed = LiveState.Of(Memory(), Position.TotalSteps);
    }

    private IReadOnlyList<StateTensor> Parts(TrainingState? saved = null) => isPrepared
        ? [.. LearnedState.Of(Strategy, model, Optimizer!, saved), PositionTensor(), .. ExtraState.State()]
        : throw new InvalidOperationException("the trainer has no state yet: call FitAsync first");

    private StateTensor PositionTensor()
    {
        Tensor value = tensor(Position.ToNumbers()).DetachFromDisposeScope();
        return new StateTensor("position", "", value, Placement.Whole(value.shape))
        {
            Restored = () => Position = TrainingPosition.OfNumbers(value.data<long>().ToArray()),
        };
    }

    // After the strategy has divided the model, and the optimizer was made over what it gave.
    private void ApplyRestored()
    {
        if (restoring is null) return;
        if (Generation is not null && checkpoints is not null && IsIncomplete(restoring)) FindCheckpoint();
        TrainingState saved = restoring;
        restoring = null;
        StateTensor[] parts = [.. Parts(saved), RankGenerator.State(Strategy)];
        if (checkpoints is null) LearnedState.Take(saved, parts, Strategy, model);
        else checkpoints.Take(saved, parts, model);
        Schedules.Restore(saved);
        ExtraState.Restored = saved;
    }

    /// <summary>Tells whether a part is gone with the ranks that had it. Collective.</summary>
    private bool IsIncomplete(TrainingState memory) =>
        !Strategy.Others.Groups.Aggregate(Parts(memory).All(memory.Covers), static (all, group) => Agreement.All(group, all));
}
