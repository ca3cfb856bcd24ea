using System.CommandLine;
using System.Diagnostics;
using System.Text.Json;
using Skein.Cli.LibTorch;
using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Training.Checkpointing;
using Skein.Workloads;
using Skein.Workloads.Language;
using static TorchSharp.torch;

namespace Skein.Cli.Generate;

/// <summary>Runs <c>skein generate</c>: a language model that <c>skein train</c> has left in a run directory continues a text.</summary>
internal static class GenerateCommand
{
    private static readonly GenerationOptions Defaults = new();
    private static readonly Argument<string> Run = new("RUN_DIR") { Description = "Run directory of a trained language model" };
    private static readonly Option<string> Prompt = new("--prompt")
    {
        HelpName = "TEXT",
        Description = "Text to continue",
        Required = true,
    };

    private static readonly Option<int?> Tokens = NewOption.Number<int?>(
        "--tokens", "N", $"Number of tokens to generate [default: {Defaults.Tokens}]");
    private static readonly Option<double?> Temperature = NewOption.Number<double?>(
        "--temperature", "T", $"Sampling temperature; 0 is greedy decoding [default: {Defaults.Temperature}]");
    private static readonly Option<int?> TopK = NewOption.Number<int?>(
        "--top-k", "K", "Sample from the K most likely tokens only [default: all]");
    private static readonly Option<double?> TopP = NewOption.Number<double?>(
        "--top-p", "P", "Nucleus sampling: sample from the most likely tokens whose probabilities add up to P [default: all]");
    private static readonly Option<int> Texts = NewOption.Count("--texts", "N", "Number of completions, generated as one batch");

    public static Command Create()
    {
        var command = new Command("generate", "Generate text with a trained language model")
        {
            Run, Prompt, Tokens, Temperature, TopK, TopP, Texts,
        };
        command.SetAction(Read, GenerateAsync);
        return command;
    }

    private static Asked Read(ParseResult parsed)
    {
        string prompt = parsed.GetRequiredValue(Prompt);
        if (prompt.Length == 0) throw new UsageException("--prompt is empty: pass the text to continue");
        var options = new GenerationOptions
        {
            Tokens = parsed.GetValue(Tokens) ?? Defaults.Tokens,
            Temperature = parsed.GetValue(Temperature) ?? Defaults.Temperature,
            TopK = parsed.GetValue(TopK),
            TopP = parsed.GetValue(TopP),
            Seed = parsed.GetValue(CommonOptions.Seed),
        };
        options.Validate();
        return new Asked(
            parsed.GetRequiredValue(Run), prompt, options, Usage.AtLeast(parsed, Texts, 1), parsed.GetValue(CommonOptions.Json));
    }

    private static async Task<int> GenerateAsync(Asked asked, CancellationToken cancellationToken)
    {
        (string directory, string prompt, GenerationOptions options, int count, bool json) = asked;
        StoredFormat.RunDirectory.CheckFolder(directory);
        (Workload workload, string modelName) = ReadConfiguration(directory);
        string file = Path.Combine(directory, ModelFolder.WeightsFile);
        if (!File.Exists(file))
        {
            throw new UsageException($"{directory} has no {ModelFolder.WeightsFile}: the run has not finished training");
        }

        await LibTorchFetch.EnsureLoadedAsync();
        using nn.Module<Tensor, Tensor> model = workload.CreateModel(modelName, 0);
        SafeTensors.Load(file, model);
        LanguageOptions language = workload.Language!;
        var generator = new TextGenerator(model, TextTokenizer.Create(language.Tokenizer!), language.Context!.Value);

        long start = Stopwatch.GetTimestamp();
        IReadOnlyList<string> texts = generator.Generate(prompt, options, count);
        double seconds = Stopwatch.GetElapsedTime(start).TotalSeconds;
        Console.WriteLine(json
            ? JsonSerializer.Serialize(
                new
                {
                    Prompt = prompt,
                    Text = texts[0],
                    Texts = texts,
                    options.Tokens,
                    Seconds = seconds,
                    TokensPerSecond = texts.Count * options.Tokens / seconds,
                },
                TrainSummary.Json)
            : string.Join("\n\n", texts.Select(text => prompt + text)));
        return 0;
    }

    /// <summary>Returns the workload and model that the run trained.</summary>
    private static (Workload Workload, string Model) ReadConfiguration(string directory)
    {
        string path = Path.Combine(directory, RunFiles.Configuration);
        if (!File.Exists(path))
        {
            throw new UsageException(
                $"{directory} is not a run directory (it has no config.json); pass the directory that skein train printed");
        }

        try
        {
            Configuration run = JsonSerializer.Deserialize<Configuration>(BoundedFile.ReadAllBytes(path), TrainSummary.Json)
                ?? throw new JsonException("the file is empty");
            Workload workload = Workload.Find(run.Workload) is { Language: not null } known && run.Language is not null
                ? known
                : throw new UsageException(
                    $"the run in {directory} trained {run.Workload}, which is not a language model: train one with skein train "
                    + "language-model");
            // The text was for training, and may be gone.
            return (workload.WithLanguage(run.Model, run.Language with { TextFile = null }), run.Model);
        }
        catch (Exception error) when (error is JsonException or ArgumentException)
        {
            throw new InvalidDataException($"{path} is damaged: {error.Message}", error);
        }
    }

    private sealed record Asked(string Directory, string Prompt, GenerationOptions Options, int Texts, bool Json);

    private sealed record Configuration(string Workload, string Model, LanguageOptions? Language);
}
