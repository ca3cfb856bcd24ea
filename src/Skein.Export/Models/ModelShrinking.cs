using Skein.Core.Notices;
using Skein.Export.Quantizing;

namespace Skein.Export.Models;

/// <summary>Prunes and quantizes a trained model for its export, with the data that is available.</summary>
internal sealed class ModelShrinking(TrainedModel model, InputFormat format, ExportData data, ModelExportOptions options)
{
    private const int TracedRows = 2;

    private readonly List<string> notices = [];

    public IReadOnlyList<string> Notices => notices;

    /// <summary>The result of <see cref="Prune"/>; null if no pruning was requested.</summary>
    public PruningResult? Pruning { get; private set; }

    /// <summary>The format that <see cref="Quantize"/> uses.</summary>
    public Quantization Quantization =>
        options.Quantization == Quantization.Int8 && format is TokenFormat && Learned is null
            ? Quantization.DynamicInt8 : options.Quantization;

    // Pruning changes the activations.
    private IReadOnlyDictionary<string, Training.ActivationRange>? Learned =>
        Pruning is not { Layers.Count: > 0 } && model.Description.ActivationRanges is { Count: > 0 } ranges ? ranges : null;

    /// <summary>Prunes and fine-tunes the model's module in place.</summary>
    public void Prune()
    {
        if (options.Prune == 0) return;
        using var scope = NewDisposeScope();
        IReadOnlyList<Batch> rows = options.FineTuningSteps == 0 ? []
            : data.Training.Count > 0 || options.CalibrationData is null ? data.Training
            : data.Real;
        Tensor example = format.Example(data.Synthetic);
        Pruning = ChannelPruner.Prune(model.Module, options.Prune, [example.narrow(0, 0, Math.Min(TracedRows, example.shape[0]))], new()
        {
            FineTuningData = rows.Count == 0 ? null : Concatenate(rows),
            FineTuningSteps = options.FineTuningSteps,
            OutputsAreLogits = model.Description.Task is ModelTasks.Classification or ModelTasks.LanguageModel,
            CancellationToken = options.CancellationToken,
        });
        notices.AddRange(Pruning.Notices);
        if (Pruning.Layers.Count == 0 || options.FineTuningSteps == 0) return;
        if (rows.Count == 0)
        {
            notices.Add("the pruned model was not fine-tuned and is probably much worse, because the training data is not available: pass "
                + "--calibration-data");
        }
        else if (data.Training.Count == 0)
        {
            notices.Add("the pruned model was fine-tuned on the calibration data, so its metrics on the same rows may be optimistic");
        }
    }

    /// <summary>Returns the network in the requested number format.</summary>
    /// <exception cref="InvalidDataException">Static int8 has no data to calibrate on.</exception>
    public ModelProto Quantize(ModelProto network)
    {
        if (Quantization != options.Quantization)
        {
            notices.Add("a language model gets dynamic int8, unless it was trained quantization-aware");
        }

        if (Quantization == Quantization.Int8 && Learned is { } ranges)
        {
            notices.Add($"the input ranges of {Plural.Count(ranges.Count, "layer")} come from quantization-aware training");
        }

        return Quantizer.Apply(network, Quantization, new(CalibrationBatches(), Learned), notices);
    }

    private static Tensor Concatenate(IReadOnlyList<Batch> batches)
    {
        using var scope = NewDisposeScope();
        return cat([.. batches.Select(static batch => batch.Features())]).MoveToOuterDisposeScope();
    }

    private IEnumerable<OnnxTensor[]> CalibrationBatches()
    {
        IReadOnlyList<Batch> batches = options.CalibrationData is null && data.Training.Count > 0 ? data.Training : data.Real;
        if (batches.Count == 0)
        {
            throw new InvalidDataException(
                "int8 needs data to calibrate on, but the run's data is not available: pass --calibration-data, or use --quantize "
                + "int8-dynamic or fp16");
        }

        foreach (Batch batch in batches)
        {
            options.CancellationToken.ThrowIfCancellationRequested();
            OnnxTensor features;
            using (NewDisposeScope()) features = OnnxFormat.ToRuntime(batch.Features());
            yield return [features];
        }
    }
}
