using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>A loss that compares the model's output with labels.</summary>
internal sealed class OutputObjective(nn.Module<Tensor, Tensor> model, Objective loss) : Objective<(Tensor Features, Tensor Labels)>
{
    private Objective? here;
    private BinaryThreshold? binary;
    private ScalarType? half;
    private Device? device;

    public override bool IsSum => loss.Sum is not null;

    public override bool OffersLabels => here!.OffersLabels;

    public override void Begin(Strategy strategy)
    {
        here = strategy.Layout.LossOf(loss);
        binary = new BinaryThreshold(here.Mean ?? ((output, labels) => here.Sum!(output, labels).Sum));
        // A model in half precision takes features of its own type. A model's parameters may all be elsewhere.
        Parameter? any = model.parameters().FirstOrDefault();
        half = model is not IFullPrecisionInput && any?.dtype is ScalarType.BFloat16 or ScalarType.Float16 ? any.dtype : null;
        device = any?.device;
    }

    public override LossTerm Run((Tensor Features, Tensor Labels) batch)
    {
        Tensor labels = OnDevice(batch.Labels);
        using var offer = ChunkedCrossEntropy.Begin(OffersLabels ? labels : null);
        return Of(model.call(Input(batch.Features)), labels);
    }

    public override (Tensor Features, Tensor Labels) Split((Tensor Features, Tensor Labels) batch) =>
        (Input(batch.Features), OnDevice(batch.Labels));

    public override LossTerm Of(Tensor output, Tensor labels)
    {
        output = LossTerm.Wide(output);
        return here!.Mean is { } mean ? LossTerm.Of(mean(output, labels), labels) : LossTerm.Of(here.Sum!(output, labels));
    }

    public override void Measure(Strategy strategy, (Tensor Features, Tensor Labels) batch, int samples, EvaluationTotals totals)
    {
        Tensor labels = OnDevice(batch.Labels);
        using var offer = ChunkedCrossEntropy.Begin(OffersLabels ? labels : null);
        if (strategy.Layout.Predict(model, Input(batch.Features)) is not { } output) return;
        Tensor wide = LossTerm.Wide(output);
        if (samples == 0)
        {
            // Only for its collectives, because a loss may also count the samples that it sees.
            if (PassCollectives.MayBeCalled) Of(wide, labels);
            return;
        }

        totals.OutputsComputed?.Invoke(wide, labels);
        if (here!.Mean is { } mean) totals.Add(LossTerm.Of(mean(wide, labels), labels).Value * samples, samples, samples);
        else totals.Add(here.Sum!(wide, labels), samples);
        // Finding the threshold calls the loss, at a time that depends on this rank's labels.
        using PassCollectives.Scope alone = PassCollectives.BeginAlone();
        if (binary!.Of(wide, labels) is { } threshold) totals.Classify(wide, labels, threshold);
        else totals.Classify(output, labels);
    }

    /// <summary>The model's output for a batch; null where another rank has it.</summary>
    public Tensor? Predict(Strategy strategy, Tensor features) => strategy.Layout.Predict(model, Input(features));

    private Tensor Input(Tensor features) => OnDevice(half is { } type && features.is_floating_point() ? features.to(type) : features);

    // Datasets create their batches on the model's device, but streams do not know it.
    private Tensor OnDevice(Tensor tensor) =>
        device is null || tensor.device_type == device.type ? tensor : PinnedMemory.Upload(tensor, device);
}
