using System.Text.Json;
using Microsoft.Extensions.DependencyInjection;
using Skein.Edge;

namespace Skein.Cli.Tests.Serving;

/// <summary>A temporary folder in which models are trained, exported and served.</summary>
internal sealed class Exports : IDisposable
{
    private static readonly ServedModelOptions Manual = new() { CheckInterval = Timeout.InfiniteTimeSpan };

    public string Folder { get; } = Directory.CreateTempSubdirectory("skein-exports-").FullName;

    /// <summary>The file that <see cref="Serve"/> follows.</summary>
    public string Served => PathOf("served.onnx");

    public static void AssertSame(JsonElement expected, Prediction actual)
    {
        Assert.Equal(expected.GetProperty("prediction").GetString(), actual.Label);
        Assert.All(actual.Probabilities, one => Assert.Equal(expected.GetProperty($"probability_{one.Key}").GetDouble(), one.Value, 1e-5));
    }

    public string PathOf(string name) => Path.Combine(Folder, name);

    /// <summary>Trains the run <paramref name="run"/>, and returns its export.</summary>
    public async Task<string> ExportAsync(string run, params string[] job)
    {
        await InProcess.SucceedsAsync(["train", .. job, "--run-dir", PathOf(run)]);
        await InProcess.SucceedsAsync("export", PathOf(run), "--output", PathOf($"{run}.onnx"));
        return PathOf($"{run}.onnx");
    }

    /// <summary>Returns the rows of <c>skein predict</c>.</summary>
    public async Task<JsonElement[]> PredictAsync(string run, string data)
    {
        await InProcess.SucceedsAsync("predict", PathOf(run), data, "--output", PathOf($"{run}.jsonl"));
        return [.. File.ReadLines(PathOf($"{run}.jsonl")).Select(static line => JsonElement.Parse(line))];
    }

    /// <summary>Serves a copy of a file, without a record type and for <see cref="Ticket"/>.</summary>
    public ServiceProvider Serve(string file)
    {
        File.Copy(file, Served);
        return new ServiceCollection().AddLogging().AddSkeinModel(Served, Manual).AddSkeinModel<Ticket>(Served, Manual)
            .BuildServiceProvider();
    }

    public void Dispose() => Directory.Delete(Folder, recursive: true);
}

internal sealed record Ticket(string? Note);
