using Skein.Training.Data;
using Skein.Training.Losses;
using Skein.Training.Strategies;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// Gives a strategy the micro-batches of the current step, and computes their loss with the trainer's objective. One instance serves all
/// steps of a fit.
/// </summary>
internal sealed class StepBatch<TBatch>(Objective<TBatch> objective) : StepBatch
{
    private StepSamples<TBatch>? samples;

    /// <inheritdoc/>
    public override int MicroBatches => samples!.MicroBatches;

    /// <inheritdoc/>
    public override int GlobalSize => samples!.GlobalCount;

    /// <inheritdoc/>
    public override int LocalSize => samples!.Count;

    internal override bool IsSum => objective.IsSum;

    internal override bool OffersLabels => objective.OffersLabels;

    internal override bool HasDummy => samples!.HasDummy;

    /// <inheritdoc/>
    public override int SizeOf(int index) => samples!.SizeOf(index);

    /// <inheritdoc/>
    public override (Tensor Features, Tensor Labels) MicroBatch(int index) => objective.Split(Read(index));

    internal override int MaxMicroBatches(int ranks) => samples!.MaxMicroBatches(ranks);

    internal override bool HasFiniteLoss(Strategy strategy)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        var totals = new EvaluationTotals();
        objective.Measure(strategy, samples!.Read(0), 1, totals);
        return totals.IsFinite;
    }

    internal override ReadOnlySpan<long> CurrentSamples => samples!.PlacesOf(CurrentMicroBatch);

    internal override IReadOnlyList<(Tensor Now, Tensor Next)> PairWithNextBatch()
    {
        StepPhase before = Clock?.Enter(StepPhase.Data) ?? default;
        StepSamples<TBatch>? next = samples!.Next;
        // Waits for the next step's prefetch. If that has failed, the error is thrown when the next step begins.
        bool isRead = next is not null
            && next.Reading.ContinueWith(static done => done.IsCompletedSuccessfully, TaskScheduler.Default).Result;
        Clock?.Enter(before);
        if (!isRead) return [];
        IEnumerable<int> indices = Enumerable.Range(0, Math.Min(MicroBatches, next!.MicroBatches));
        return [.. indices.SelectMany(i => ModuleCalls.TensorsOf(samples.Read(i)).Zip(ModuleCalls.TensorsOf(next.Read(i))))];
    }

    /// <summary>Switches to the samples of the next step.</summary>
    public void MoveTo(StepSamples<TBatch> next)
    {
        samples = next;
        Restart();
    }

    internal override void BeginStep(Strategy strategy) => objective.BeginStep(strategy, this);

    /// <summary>Returns a micro-batch, or a dummy batch if the index is past the last micro-batch.</summary>
    public TBatch Read(int index)
    {
        StepPhase before = Clock?.Enter(StepPhase.Data) ?? default;
        TBatch batch = samples!.Read(index);
        Clock?.Enter(before);
        return batch;
    }

    private protected override LossTerm Run(int index) => objective.Run(Read(index));

    private protected override LossTerm LossOf(Tensor output, Tensor labels) => objective.ComputeLoss(output, labels);
}
