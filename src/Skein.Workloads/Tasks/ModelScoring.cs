using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads;

/// <summary>Measures a trained classifier or regression model on the held-out data of its run.</summary>
public static class ModelScoring
{
    // Trees, also those of a blend, are faster on many rows at once.
    private const int BatchSize = 256, TreeBatchSize = 4096;

    /// <summary>
    /// Chooses the decision threshold on the validation split (<see cref="Evaluation.TuneThreshold"/>), and evaluates the test split.
    /// A threshold that the data's target already has is kept. The result's <see cref="Evaluation.Target"/> is the one to save.
    /// </summary>
    /// <param name="model">The whole model, on the CPU.</param>
    /// <param name="data">Has a <see cref="TrainingData.Target"/>.</param>
    public static Evaluation Score(nn.Module<Tensor, Tensor> model, TrainingData data)
    {
        ArgumentNullException.ThrowIfNull(data);
        Target target = data.Target ?? throw new ArgumentException("the data names no target", nameof(data));
        using var modes = TrainingModes.Evaluate(model);
        bool tunes = target is { Labels.Count: 2, Threshold: null } && Evaluation.HasRareClass(target);
        if (tunes && model is IValidatedModel { Validation: { } own }) target = target with { Threshold = own.TuneThreshold().Threshold };
        else if (tunes && data.Validation is { } heldOut) target = Evaluate(model, heldOut.Data, target).TuneThreshold();
        return Evaluate(model, data.Test, target, new(target, data.Test.Count, data.Split?.Of(RowRole.Test).Blocks()));
    }

    /// <summary>Runs a network on its device without gradients, and returns probabilities or unscaled numbers. Thread-safe.</summary>
    public static float[] Predict(nn.Module<Tensor, Tensor> model, Tensor features, Target target)
    {
        ArgumentNullException.ThrowIfNull(model);
        ArgumentNullException.ThrowIfNull(target);
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        float[] outputs = model.call(features.to(DeviceOf(model))).to(float32).cpu().contiguous().data<float>().ToArray();
        target.Decode(outputs);
        return outputs;
    }

    /// <summary>Returns the device of a network's parameters; the CPU if it has none.</summary>
    internal static Device DeviceOf(nn.Module model) => model.parameters().FirstOrDefault()?.device ?? CPU;

    /// <summary>Passes the indices, predictions and true targets of each batch to <paramref name="add"/>.</summary>
    internal static void PredictAll(
        nn.Module<Tensor, Tensor> model, Dataset<(Tensor Features, Tensor Labels)> data, Target target,
        Action<long[], float[], double[]> add)
    {
        IEnumerable<int> order = Enumerable.Range(0, data.Count);
        if (data is InMemoryDataset { Lengths: { } lengths }) order = order.OrderBy(index => lengths[index]);
        foreach (long[] samples in order.Select(static index => (long)index).Chunk(model is ICountedModel ? TreeBatchSize : BatchSize))
        {
            using var scope = NewDisposeScope();
            (Tensor features, Tensor labels) = data.Gather(samples, CPU);
            Tensor truth = target.IsClassification ? labels.to(float64) : (labels.to(float64) * target.Spread) + target.Center;
            add(samples, Predict(model, features, target), truth.data<double>().ToArray());
        }
    }

    /// <summary>Evaluates a network, in evaluation mode, on labels that are scaled as the target says.</summary>
    internal static Evaluation Evaluate(
        nn.Module<Tensor, Tensor> model, Dataset<(Tensor Features, Tensor Labels)> data, Target target, MetricIntervals? intervals = null)
    {
        var evaluation = new Evaluation(target) { Intervals = intervals };
        PredictAll(model, data, target, (samples, predictions, truth) =>
        {
            evaluation.Add(predictions, truth);
            intervals?.Add(samples, predictions, truth);
        });
        return evaluation;
    }
}
