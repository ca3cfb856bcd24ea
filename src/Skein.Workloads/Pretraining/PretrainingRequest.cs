using Skein.Core.Units;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Pretraining;

/// <summary>The parsed options of a pretraining job. A value that the user has left out is null.</summary>
/// <param name="Parameters">The value of <c>--model-size</c>.</param>
/// <param name="Tokens">The value of <c>--tokens</c>.</param>
/// <param name="Config">The <c>config.json</c> of <c>--model</c>.</param>
internal sealed record PretrainingRequest(long? Parameters, long? Tokens, SettingsFile? Config)
{
    public const string ModelSize = "--model-size", Vocabulary = "--vocabulary", Tokenizer = "--tokenizer", Budget = "--tokens";

    private const double MaxParameters = 1e12, MaxTokens = 1e15;

    public static bool NamesConfig(TaskOptions job) =>
        job.Pretrained is { } path && path.EndsWith(".json", StringComparison.OrdinalIgnoreCase);

    /// <summary>Checks the options, and reads no data.</summary>
    /// <exception cref="ArgumentException">A value is invalid, or two options conflict.</exception>
    /// <exception cref="InvalidDataException">The configuration is invalid.</exception>
    public static PretrainingRequest Parse(TaskOptions job)
    {
        new LanguageOptions { TextFile = job.Data, Context = job.Context }.Validate();
        RefuseBoth(job, Budget, "--epochs", "the length of training");
        RefuseBoth(job, Budget, "--elastic-batch", "the number of steps");
        RefuseBoth(job, Tokenizer, Vocabulary, "the tokenizer");
        if (NamesConfig(job)) RefuseBoth(job, "--model", ModelSize, "the model");
        if (job is { Lora: not null, Initial: null })
        {
            throw new ArgumentException("--lora adapts trained weights, but this model starts from random ones: remove --lora");
        }

        if (job.Tokenizer is { } tokenizer) NewTokenizer.Check(tokenizer);
        long? parameters = ParseCount(ModelSize, job.ModelSize, MaxParameters, example: "20M");
        long? tokens = ParseCount(Budget, job.Tokens, MaxTokens, example: "400M");
        return new(parameters, tokens, NamesConfig(job) ? ReadConfig(job.Pretrained!) : null);
    }

    private static void RefuseBoth(TaskOptions job, string first, string second, string subject)
    {
        if (!job.Given.Contains(first) || !job.Given.Contains(second)) return;
        throw new ArgumentException($"{first} and {second} both choose {subject}: pass only one");
    }

    private static long? ParseCount(string option, string? text, double max, string example)
    {
        if (text is null) return null;
        double count = Quantity.ParseCount(text) ?? 0;
        if (count >= 1 && count <= max) return (long)Math.Round(count);
        throw new ArgumentException($"{option} is '{text}': expected a count from 1 to {max / 1e12}T, such as {example}");
    }

    private static SettingsFile ReadConfig(string path)
    {
        if (!File.Exists(path)) throw new ArgumentException($"--model {path} does not exist: pass a config.json, or {ModelSize}");
        SettingsFile config = SettingsFile.Read(path);
        if (ModelConfig.Of(config).Family.Kind != ModelFamily.Bert) return config;
        throw config.Invalid("model_type", "only a causal language model, such as llama, is trained from random weights");
    }
}
