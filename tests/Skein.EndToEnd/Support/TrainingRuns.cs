using System.Collections.Concurrent;
using System.Globalization;
using System.Text.Json;

[assembly: AssemblyFixture(typeof(Skein.EndToEnd.TrainingRuns))]

namespace Skein.EndToEnd;

/// <summary>Trainings that tests compare with each other, each done once, when the first of them asks.</summary>
public sealed class TrainingRuns : IDisposable
{
    public const int Context = 8;
    public const string TwoWorkers = "--workers 2 --transport shm --algorithm auto";

    /// <summary>
    /// Digits in batches that divide by every number of workers that is tried; the last of an epoch, the thirtieth, has 45 samples.
    /// </summary>
    public static readonly string[] FiftyOfDigits = ["digits", "--batch-size", "48", "--max-steps", "50"];

    // Its steps are dear, and digits have the fifty. Twelve samples divide by every number of data-parallel workers that is tried, but not
    // into five micro-batches.
    // Every strategy runs AdamW, which also does not magnify rounding errors as Muon does.
    private static readonly string[] TenOfLanguage =
    [
        "language-model", "--context", $"{Context}", "--batch-size", "12", "--max-steps", "10", "--optimizer", "adamw",
        "--learning-rate", "0.01",
    ];

    // These have a store that outlives rank 0.
    private static readonly string[] NeedingALauncher = ["push", "federated", "--elastic", "--chaos"];

    private readonly string directory = Directory.CreateTempSubdirectory("skein-runs-").FullName;
    private readonly WarmWorkers workers = WarmWorkers.Shared;
    private readonly ConcurrentDictionary<string, Lazy<Task<JsonElement>>> results = [];
    private int count;

    public TrainingRuns()
    {
        Text = Path.Combine(directory, "text.txt");
        File.WriteAllText(
            Text, string.Concat(Enumerable.Range(0, 200).Select(static i => $"And God said, Let there be {i}: and there was {i}.\n")));
    }

    /// <summary>The text that the language model reads.</summary>
    public string Text { get; }

    public void Dispose()
    {
        workers.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    /// <summary>What ten steps of the language model with these options led to; without any, on a single process.</summary>
    public Task<JsonElement> LanguageAsync(string options = "") => OnceAsync(Language(options));

    /// <summary>The same training of the language model once more.</summary>
    public Task<JsonElement> LanguageAgainAsync(string options) => AgainAsync(Language(options));

    /// <summary>What fifty steps of digits with these options led to; without any, on a single process.</summary>
    public Task<JsonElement> DigitsAsync(string options = "") => OnceAsync([.. FiftyOfDigits, .. Words(options)]);

    /// <summary>The same training of digits once more.</summary>
    public Task<JsonElement> DigitsAgainAsync(string options) => AgainAsync([.. FiftyOfDigits, .. Words(options)]);

    /// <summary>What a training led to.</summary>
    public Task<JsonElement> OnceAsync(params string[] arguments) =>
        results.GetOrAdd(string.Join(' ', arguments), _ => new Lazy<Task<JsonElement>>(() => AgainAsync(arguments))).Value;

    /// <summary>What a training leads to this time.</summary>
    public async Task<JsonElement> AgainAsync(params string[] arguments)
    {
        string run = Path.Combine(directory, $"run-{Interlocked.Increment(ref count)}");
        string[] command = ["train", .. arguments, "--json"];
        if (!arguments.Contains("--run-dir")) command = [.. command, "--run-dir", run];
        if (!arguments.Intersect(NeedingALauncher).Any())
        {
            int option = Array.IndexOf(arguments, "--workers");
            int ranks = option < 0 ? 1 : int.Parse(arguments[option + 1], CultureInfo.InvariantCulture);
            return TrainingResult.Parse((await workers.RunAsync(ranks, command))[^1]);
        }

        await using SkeinProcess process = SkeinProcess.Start(command);
        return await TrainingResult.OfAsync(process);
    }

    /// <summary>What a command on one process has written to its end, which has to be a good one.</summary>
    public Task<string[]> CommandAsync(params string[] arguments) => workers.RunAsync(1, arguments);

    /// <summary>Runs a command as the ranks of one job, and returns the output of rank 0.</summary>
    public Task<string[]> CommandAsync(int ranks, string[] arguments) => workers.RunAsync(ranks, arguments);

    /// <inheritdoc cref="WarmWorkers.RunAloneAsync"/>
    public Task<(int ExitCode, string[] Output, string[] Errors)> RunAsync(params string[] arguments) => workers.RunAloneAsync(arguments);

    private string[] Language(string options) => [.. TenOfLanguage, "--text", Text, .. Words(options)];

    private static string[] Words(string options) => options.Split(' ', StringSplitOptions.RemoveEmptyEntries);
}
