using System.CommandLine;
using Skein.Cli.Data;
using Skein.Cli.Generate;
using Skein.Cli.LibTorch;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Jobs.Results;
using Skein.Workloads;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Trained;
using Skein.Workloads.Trained.Language;
using TorchSharp;
using Device = TorchSharp.torch.Device;

namespace Skein.Cli.Predict;

/// <summary><c>skein evaluate</c> of a language model: its loss and, with <c>--generate</c>, the scores of its answers.</summary>
/// <param name="path">The model's path.</param>
/// <param name="pretrained">The Hugging Face model; null for a built-in one.</param>
/// <param name="folder">The model that answers; null without <c>--generate</c>.</param>
/// <param name="device">The device of the network.</param>
/// <param name="dtype">Its dtype; null for the default.</param>
internal sealed class LanguageScoring(
    string path, PretrainedModel? pretrained, LanguageModelFolder? folder, Device device, WeightDtype? dtype)
{
    public static Option<bool> Generate { get; } = NewOption.Flag(
        "--generate", "Also let a language model answer the prompts, and compare its answers with the data's: exact_match and chrf");

    /// <summary>Checks the options against the model, and loads LibTorch.</summary>
    public static async Task<LanguageScoring> OpenAsync(ParseResult parsed, string path)
    {
        LanguageModelFolder? folder = parsed.GetValue(Generate) ? LanguageModelFolder.Open(path) : null;
        if (folder is null && SamplingFlags.All.FirstOrDefault(parsed.IsWritten) is { } sampling)
        {
            throw new UsageException($"{sampling.Name} requires {Generate.Name}");
        }

        // The loss does not depend on the settings of generation, so it must not fail on one that is not implemented.
        PretrainedModel? pretrained = folder is null ? OpenForLoss(path) : folder.Pretrained;
        if (pretrained is null) RefuseTokenFlags(parsed);
        WeightDtype? dtype = PrecisionOption.Read(parsed);
        return new(path, pretrained, folder, await DeviceOption.LoadAsync(parsed), dtype);
    }

    /// <summary>Refuses the options that need a pretrained language model.</summary>
    public static void RefuseTokenFlags(ParseResult parsed)
    {
        if (ExampleInspection.Flags.FirstOrDefault(parsed.IsWritten) is not { } useless) return;
        throw new UsageException($"{useless.Name} applies only to pretrained language models");
    }

    public (object Json, string Text) Evaluate(ParseResult parsed, string source, PredictionOptions options)
    {
        if (options.Threshold is not null) throw DecisionThresholds.Unusable(null);
        if (options.Given.Except(PredictionOptions.LanguageFlags).FirstOrDefault() is { } option)
        {
            throw new UsageException($"{option} does not apply to a language model");
        }

        (object Json, string Text) result = Measure(parsed, source, options);
        if (new OverlapCheck(path).Conclude(source, rows: null, options.Group) is { } overlap) options.Notify(overlap);
        return result;
    }

    private (object Json, string Text) Measure(ParseResult parsed, string source, PredictionOptions options)
    {
        LanguageEvaluation? result = MeasureLoss(parsed, source, options);
        if (result is null)
        {
            TaskScore alone = ScoreAnswers(source, options);
            // Without a loss, its fields are absent instead of null.
            return (new { alone.Rows, Answers = alone.Rows, alone.Metrics }, Format(alone));
        }

        (int rows, long tokens, double loss) = result;
        var metrics = new Dictionary<string, double> { ["loss"] = loss, ["perplexity"] = Math.Exp(loss) };
        string text = $"{rows:N0} sequences, {tokens:N0} tokens: loss {loss:F4}, perplexity {Math.Exp(loss):G4}";
        if (result.BitsPerByte is { } bits)
        {
            metrics[ScoredText.Metric] = bits;
            text += $", {LanguageUsage.DescribeBitsPerByte(bits, result.BitsPerByteBySource)}";
        }

        var json = new LanguageEvaluateResult(rows, metrics)
        {
            Tokens = tokens,
            BitsPerByte = result.BitsPerByte,
            BitsPerByteBySource = result.BitsPerByteBySource,
        };
        if (folder is null) return (json, text);

        TaskScore score = ScoreAnswers(source, options);
        foreach ((string name, double value) in score.Metrics) metrics[name] = value;
        return (json with { Answers = score.Rows }, $"{text}\n{Format(score)}");
    }

    private static PretrainedModel? OpenForLoss(string path)
    {
        if (PretrainedModel.Find(path) is { } found) return found;
        bool isBuiltIn = ModelFolder.Describe(path).PreprocessingKind != FineTuningWorkload.Name;
        return isBuiltIn ? null : PretrainedModel.Open(ModelFolder.Find(path));
    }

    private static string Format(TaskScore score) =>
        $"{Plural.Count(score.Rows, "answer")}: exact match {score.Metrics["exact_match"]:F4}, chrF {score.Metrics["chrf"]:F2}";

    private LanguageEvaluation? MeasureLoss(ParseResult parsed, string source, PredictionOptions options)
    {
        // A built-in model has no format for prompts, so its loss needs plain text.
        if (pretrained is null) return folder is null ? LanguageEvaluation.OfBuiltIn(path, source, options, device, dtype) : null;
        (LanguageData data, FineTuningOptions settings) = ExampleInspection.Read(parsed, source);
        try
        {
            return LanguageEvaluation.OfPretrained(pretrained, data, settings, options, device, dtype);
        }
        catch (InvalidDataException error) when (folder is { ContinuesAnyText: true })
        {
            // Such a model still answers prompts that exceed its context. Bad data fails again when it does.
            NoticeLog.Raise(NoticeCode.ScoreCaveat, $"the loss is not measured: {error.Message}");
            return null;
        }
    }

    private TaskScore ScoreAnswers(string source, PredictionOptions options)
    {
        // As in skein predict, so that the answers are the same.
        torch.set_num_threads(1);
        using var predictor = new LanguagePredictor(folder!, folder!.Load(device, dtype));
        return predictor.Score(source, options);
    }
}
