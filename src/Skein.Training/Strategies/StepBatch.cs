using System.Diagnostics;
using Skein.Training.Losses;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies;

/// <summary>This rank's part of one global batch, as micro-batches that a <see cref="Strategy"/> runs one after the other.</summary>
/// <remarks>
/// Most strategies call <see cref="RunBackward"/>, which accumulates the gradients of all micro-batches. Each loss is weighted by its
/// micro-batch's fraction of the global batch, so the sum over all ranks is the gradient of the global mean loss. A pipeline instead reads
/// each <see cref="MicroBatch"/>, and runs the model itself.
/// <para>A <em>pass</em> is the forward and backward computation of one micro-batch. If the model or the loss calls collectives, as
/// <c>SyncBatchNorm</c> does, all ranks must run equally many passes, so a rank with fewer micro-batches adds <em>dummy</em> passes of
/// weight 0. A rank that has had no sample yet runs a <em>trial</em> forward pass to find out whether it must.</para>
/// </remarks>
internal abstract class StepBatch
{
    private StepLosses? losses;

    private protected StepBatch() { }

    /// <summary>The number of micro-batches on this rank; 0 when the global batch is too small to give it a sample.</summary>
    public abstract int MicroBatches { get; }

    /// <summary>The number of micro-batches on the rank with the most samples, when <paramref name="ranks"/> share the batch.</summary>
    internal abstract int MaxMicroBatches(int ranks);

    /// <summary>The number of samples in the global batch, over all ranks.</summary>
    public abstract int GlobalSize { get; }

    /// <summary>The number of samples on this rank.</summary>
    public abstract int LocalSize { get; }

    /// <summary>
    /// The total weight of this step's micro-batches so far, times the scale, divided by <see cref="GlobalSize"/>. A micro-batch's weight
    /// is its number of samples, or the weight that a <see cref="LossSum"/> reports.
    /// </summary>
    internal double Weight { get; private set; }

    /// <summary>Whether the loss is a sum that reports its weight, so that the gradients must still be divided by that weight.</summary>
    internal abstract bool IsSum { get; }

    /// <summary>Whether a strategy that runs the model must pass it the labels, for <see cref="ChunkedCrossEntropy"/>.</summary>
    internal abstract bool OffersLabels { get; }

    /// <summary>The number of samples in micro-batch <paramref name="index"/>.</summary>
    public abstract int SizeOf(int index);

    /// <summary>The inputs and labels of micro-batch <paramref name="index"/>, for strategies that run the model themselves.</summary>
    public abstract (Tensor Features, Tensor Labels) MicroBatch(int index);

    /// <summary>
    /// Pairs each tensor of this step's micro-batches with its counterpart in the next step; empty if that step is unknown.
    /// </summary>
    internal abstract IReadOnlyList<(Tensor Now, Tensor Next)> PairWithNextBatch();

    /// <summary>Lets the loss prepare a step, for the strategy's current method. Collective.</summary>
    internal abstract void BeginStep(Strategy strategy);

    /// <summary>Runs the model on micro-batch <paramref name="index"/>.</summary>
    private protected abstract LossTerm Run(int index);

    /// <summary>Computes the loss of outputs that a strategy has computed.</summary>
    private protected abstract LossTerm LossOf(Tensor output, Tensor labels);

    /// <summary>
    /// Returns whether this rank's loss on the first micro-batch is finite. It runs the model without a graph, and records nothing.
    /// </summary>
    internal abstract bool HasFiniteLoss(Strategy strategy);

    /// <summary>
    /// Returns the contribution of micro-batch <paramref name="index"/> to <paramref name="scale"/> times the global mean loss, and adds
    /// its weight to <see cref="Weight"/>.
    /// </summary>
    /// <returns>
    /// The tensor to run backward from, and its value; both are 0 for a dummy micro-batch. The value of a loss on a GPU is 0 here, and is
    /// returned later by <see cref="StepLosses.Read"/>.
    /// </returns>
    /// <exception cref="InvalidOperationException">The loss is a mean, and all labels are ignored.</exception>
    internal (Tensor Part, double Value) Part(Tensor output, Tensor labels, int index, double scale) =>
        Part(LossOf(output, labels), index, scale);

    private (Tensor Part, double Value) Part(LossTerm term, int index, double scale)
    {
        double factor = scale * Share(index);
        double termWeight = factor > 0 ? term.Weight ?? SizeOf(index) : 0;
        if (term.Weight is { } weight)
        {
            // A summed loss is divided by its number of samples here, and by the global weight in the update.
            factor /= SizeOf(index);
            Weight += factor * weight;
        }
        else
        {
            Weight += factor;
        }

        double value = 0, scaledFactor = factor * LossFactor;
        // Anomaly detection needs the loss at once, while it still knows the micro-batch.
        bool readsLater = factor > 0 && term.Loss.device_type == DeviceType.CUDA && Anomalies is null;
        if (readsLater) Losses.AddUnread(term, factor, termWeight);
        else if (factor > 0) value = Losses.Add(term, termWeight);
        if (!double.IsFinite(value)) Anomalies?.ThrowForNonFiniteLoss();
        return (scaledFactor == 1 ? term.Loss : term.Loss * scaledFactor, factor * value);
    }

    /// <summary>The parameters that get gradients.</summary>
    internal IReadOnlyList<Parameter> Trained { get; init; } = [];

    /// <summary>The index of the micro-batch that is being run.</summary>
    internal int CurrentMicroBatch { get; private set; }

    /// <summary>The number of ranks whose passes can call collectives together.</summary>
    internal int JointRanks { get; init; } = 1;

    /// <summary>Whether the model or the loss calls collectives.</summary>
    internal PassCollectives Collectives { get; } = new();

    /// <summary>Whether this rank can read a sample for a dummy micro-batch.</summary>
    internal abstract bool HasDummy { get; }

    /// <inheritdoc cref="Strategy.KeepsSparseGradients"/>
    internal bool KeepsSparseGradients { get; init; }

    /// <summary>The dataset indices of the current micro-batch's samples; empty if the data has no indices.</summary>
    internal abstract ReadOnlySpan<long> CurrentSamples { get; }

    /// <summary>Finds the source of NaN or infinite values; null without anomaly detection.</summary>
    internal AnomalyWatch? Anomalies { get; set; }

    /// <summary>Records the time of the passes; null if they are not timed.</summary>
    internal StepClock? Clock { get; init; }

    /// <summary>The type and device of autocast in the forward passes; null without mixed precision.</summary>
    internal (ScalarType Type, DeviceType Device)? Precision { get; init; }

    /// <summary>Scales the loss before each backward pass; null unless training in float16.</summary>
    internal LossScaler? Scaler { get; init; }

    /// <summary>The factor that the <see cref="Scaler"/> gives this step's gradients; 1 without one.</summary>
    internal double LossFactor => Scaler?.FindFactor(IsSum) ?? 1;

    /// <summary>Called with each micro-batch's loss once the host has read it.</summary>
    internal Action<double>? LossRead { get; init; }

    /// <summary>The factor by which the passes are artificially slowed down, to simulate a straggler.</summary>
    internal double Slowdown { get; set; } = 1;

    /// <summary>This rank's losses in this step.</summary>
    internal StepLosses Losses => losses ??= new(LossRead);

    /// <summary>Whether <see cref="RunBackward"/> leaves out the losses on a GPU in this step, and only starts their download.</summary>
    internal bool LeavesLossesUnread { get; set; }

    /// <summary>The norm of the local gradient. The innermost strategy, which exchanges the gradients, measures it.</summary>
    internal LocalGradientNorm LocalNorm { get; } = new();

    /// <summary>True if this rank wants the training to end after this step.</summary>
    public bool StopRequested => Requests != ControlRequests.None;

    /// <summary>This rank's requests to stop, save or resize, which all ranks act on after the step.</summary>
    internal ControlRequests Requests { get; set; }

    /// <summary>
    /// Runs the forward and backward passes of each micro-batch in turn. The accumulated gradient is that of this rank's contribution to
    /// the global mean loss, multiplied by <paramref name="scale"/>.
    /// </summary>
    /// <param name="scale">The factor by which each micro-batch's loss is multiplied, besides its fraction of the global batch.</param>
    /// <param name="backward">Runs the backward pass for a loss; its second argument is true for the step's last pass.</param>
    /// <param name="passes">The minimum number of passes; extra passes use dummy micro-batches of weight 0.</param>
    /// <returns><paramref name="scale"/> times this rank's part of the global mean loss.</returns>
    public float RunBackward(double scale, Action<Tensor, bool> backward, int passes = 0)
    {
        long begin = Stopwatch.GetTimestamp();
        double total = 0;
        for (int i = 0; i < Math.Max(passes, CountPasses()); i++)
        {
            using DisposeScope scope = NewDisposeScope();
            using PassCollectives.Scope pass = BeginPass(i);
            Clock?.Enter(StepPhase.Forward);
            bool isTrial = Math.Max(passes, MicroBatches) == 0 && Collectives.AreCalled is null;
            LossTerm term = Forward(i, isTrial);
            // Counted again, because the forward pass may have shown whether dummy passes are needed.
            int count = Math.Max(passes, CountPasses());
            if (count == 0) break;
            (Tensor part, double value) = Part(term, i, scale);
            Clock?.Enter(StepPhase.Backward);
            backward(part, i == count - 1);
            total += value;
        }

        if (!KeepsSparseGradients) DenseGradients.Make(Trained);
        if (LeavesLossesUnread) Losses.BeginDownload();
        else total += Losses.Read();
        if (Slowdown > 1) Thread.Sleep(Stopwatch.GetElapsedTime(begin) * (Slowdown - 1));
        Clock?.Enter(StepPhase.Other);
        return (float)total;
    }

    // A trial that finds no collective restores the random generator, because a resumed fit runs a trial where an uninterrupted fit does
    // not.
    private LossTerm Forward(int index, bool isTrial)
    {
        using Tensor? generator = isTrial ? random.get_rng_state() : null;
        using Autocast? precision = BeginForward();
        LossTerm term = Run(index);
        Collectives.AreCalled ??= false;
        if (generator is not null && Collectives.AreCalled == false) DeviceGenerator.RestoreAll(generator);
        return term;
    }

    /// <summary>Returns the number of passes: one per micro-batch, and dummy passes if other ranks may wait in a collective.</summary>
    internal int CountPasses()
    {
        if (JointRanks == 1) return MicroBatches;
        if (Collectives.AreCalled == true) return MaxMicroBatches(JointRanks);
        // AreCalled is null until this rank has run a pass.
        bool needsTrial = Collectives.AreCalled is null && HasDummy && !OffersLabels;
        return needsTrial ? Math.Max(1, MicroBatches) : MicroBatches;
    }

    /// <summary>
    /// Returns the fraction of the global batch in micro-batch <paramref name="index"/>, which is the weight of its mean loss. An index of
    /// <see cref="MicroBatches"/> or more returns 0: it denotes a dummy micro-batch, which a rank runs only to take part in the other
    /// ranks' collectives.
    /// </summary>
    public double Share(int index) => index < MicroBatches ? (double)SizeOf(index) / GlobalSize : 0;

    /// <summary>Returns <see cref="Losses"/> for the caller to read and dispose, so that they can outlive the step.</summary>
    internal StepLosses DetachLosses()
    {
        StepLosses detached = Losses;
        losses = null;
        return detached;
    }

    /// <summary>Marks a pass over micro-batch <paramref name="index"/> until the result is disposed.</summary>
    internal PassCollectives.Scope BeginPass(int index)
    {
        ScalarSweep.BeginPass();
        CurrentMicroBatch = index;
        return Collectives.Begin(isDummy: index >= MicroBatches);
    }

    /// <summary>Opens the scope of a forward pass and its loss; null without mixed precision.</summary>
    internal Autocast? BeginForward() => Precision is { } precision ? new Autocast(precision.Type, precision.Device) : null;

    /// <summary>Returns this rank's loss, weight and stop request, which the strategy then all-reduces.</summary>
    internal StepOutcome Outcome(float loss) => new(loss, StopRequested, (float)Weight);

    /// <summary>Resets the losses and weights of the last step.</summary>
    internal void Restart()
    {
        Weight = 0;
        LeavesLossesUnread = false;
        losses?.Dispose();
        losses = null;
    }
}
