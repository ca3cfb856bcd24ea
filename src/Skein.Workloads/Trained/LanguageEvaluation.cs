using Skein.Data.Prediction;
using Skein.Training;
using Skein.Workloads.Pretrained;
using static TorchSharp.torch;

namespace Skein.Workloads.FineTuning;

/// <summary>The loss of a fine-tuned language model on some data, over the tokens that training would learn.</summary>
/// <param name="Sequences">The number of examples, or of windows of text.</param>
/// <param name="Tokens">The number of tokens that count.</param>
/// <param name="Loss">Their mean cross-entropy in nats.</param>
public sealed record LanguageEvaluation(int Sequences, long Tokens, double Loss)
{
    /// <summary>Evaluates a model, with the context length of its training.</summary>
    /// <param name="model">The result of <see cref="FineTuningWorkload.ForLanguageModel"/>.</param>
    /// <param name="data">As for <see cref="LanguageData.Path"/>.</param>
    /// <param name="options">Null for the defaults. Its workers and copied columns do not apply.</param>
    /// <exception cref="InvalidDataException">The model is of another kind, or the data is bad.</exception>
    public static LanguageEvaluation Of(TrainedModel model, string data, PredictionOptions? options = null)
    {
        ArgumentNullException.ThrowIfNull(model);
        options ??= new();
        if (model.Description.PreprocessingKind != FineTuningWorkload.Name || model.Description.Input?.Shape is not [> 1 and var context])
        {
            throw new InvalidDataException($"{model.Folder} holds no fine-tuned language model");
        }

        var pretrained = PretrainedModel.Open(model.Folder);
        var prepared = new PreparedSequences(
            pretrained, new(data) { TestData = data, Table = options.Table }, (int)Math.Min(context, pretrained.Context));
        foreach (string note in prepared.Notes) options.Notice?.Invoke(note.Split(": ", 2)[1]);
        var dataset = new SequenceDataset(prepared.Test, fixedLength: null);
        (double sum, double tokens) = (0, 0);
        Device device = ModelScoring.DeviceOf(model.Module);
        using var noGradient = no_grad();
        for (long sequence = 0; sequence < dataset.Count; sequence++)
        {
            options.CancellationToken.ThrowIfCancellationRequested();
            using var scope = NewDisposeScope();
            (Tensor features, Tensor labels) = dataset.Gather([sequence], device);
            LossSum loss = LossSum.CrossEntropy(model.Module.call(features), labels);
            (sum, tokens) = (sum + loss.Sum.item<float>(), tokens + loss.Weight);
            options.Progress?.Invoke(sequence + 1);
        }

        return new(dataset.Count, (long)tokens, sum / tokens);
    }
}
