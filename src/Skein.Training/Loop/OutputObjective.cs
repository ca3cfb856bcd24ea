using Skein.Training.Losses;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// The objective of the non-generic <see cref="Trainer"/>: <c>loss(model(features), labels)</c>. It also measures the accuracy of a
/// classifier.
/// </summary>
/// <remarks>
/// A model that ends in <see cref="ChunkedCrossEntropy"/> computes the loss inside its last layer. If <see cref="OffersLabels"/>, the
/// labels are therefore <em>offered</em> to that layer for the duration of the forward pass.
/// </remarks>
internal sealed class OutputObjective(nn.Module<Tensor, Tensor> model, Objective loss) : Objective<(Tensor Features, Tensor Labels)>
{
    // The loss as this rank must compute it, which differs from the user's loss if the strategy shards the outputs.
    private Objective? localLoss;
    private BinaryThreshold? binaryThreshold;
    private ScalarType? halfType;
    private Device? device;

    public override bool IsSum => loss.Sum is not null;

    public override bool OffersLabels => localLoss!.OffersLabels;

    public override void Begin(Strategy strategy)
    {
        localLoss = strategy.Layout.LossOf(loss);
        binaryThreshold = new BinaryThreshold(localLoss.Mean ?? ((output, labels) => localLoss.Sum!(output, labels).Sum));
        // A half-precision model needs features of the same dtype. The model has no local parameter if all of them are remote.
        Parameter? parameter = model.parameters().FirstOrDefault();
        bool isHalf = parameter?.dtype is ScalarType.BFloat16 or ScalarType.Float16;
        halfType = isHalf && model is not IFullPrecisionInput ? parameter!.dtype : null;
        device = parameter?.device;
    }

    public override LossTerm Run((Tensor Features, Tensor Labels) batch)
    {
        Tensor labels = MoveToDevice(batch.Labels);
        using var offer = ChunkedCrossEntropy.Begin(OffersLabels ? labels : null);
        return ComputeLoss(model.call(PrepareInput(batch.Features)), labels);
    }

    public override (Tensor Features, Tensor Labels) Split((Tensor Features, Tensor Labels) batch) =>
        (PrepareInput(batch.Features), MoveToDevice(batch.Labels));

    public override LossTerm ComputeLoss(Tensor output, Tensor labels)
    {
        output = LossTerm.Wide(output);
        return localLoss!.Mean is { } mean ? LossTerm.Of(mean(output, labels), labels) : LossTerm.Of(localLoss.Sum!(output, labels));
    }

    public override void Measure(Strategy strategy, (Tensor Features, Tensor Labels) batch, int samples, EvaluationTotals totals)
    {
        Tensor labels = MoveToDevice(batch.Labels);
        using var offer = ChunkedCrossEntropy.Begin(OffersLabels ? labels : null);
        if (strategy.Layout.Predict(model, PrepareInput(batch.Features)) is not { } output) return;
        Tensor wide = LossTerm.Wide(output);
        if (samples == 0)
        {
            // A dummy batch runs the loss only if that may call collectives, because a user's loss may also count the samples that it sees.
            if (PassCollectives.MayBeCalled) ComputeLoss(wide, labels);
            return;
        }

        totals.OutputsComputed?.Invoke(wide, labels);
        if (localLoss!.Mean is { } mean) totals.Add(LossTerm.Of(mean(wide, labels), labels).Value * samples, samples, samples);
        else totals.Add(localLoss.Sum!(wide, labels), samples);
        // Finding the threshold calls the loss at a time that depends on this rank's labels, so that call must not communicate.
        using PassCollectives.Scope alone = PassCollectives.BeginAlone();
        if (binaryThreshold!.Of(wide, labels) is { } threshold) totals.Classify(wide, labels, threshold);
        else totals.Classify(output, labels);
    }

    /// <summary>Returns the model's output for a batch; null if another rank has the output, as in a pipeline.</summary>
    public Tensor? Predict(Strategy strategy, Tensor features) => strategy.Layout.Predict(model, PrepareInput(features));

    private Tensor PrepareInput(Tensor input) => MoveToDevice(halfType is { } type && input.is_floating_point() ? input.to(type) : input);

    // Datasets create their batches on the model's device, but streams do not know it.
    private Tensor MoveToDevice(Tensor tensor) =>
        device is null || tensor.device_type == device.type ? tensor : PinnedMemory.Upload(tensor, device);
}
