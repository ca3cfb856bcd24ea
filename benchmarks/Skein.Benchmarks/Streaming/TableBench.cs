using System.Diagnostics;
using System.Globalization;
using System.Text.Json;
using Skein.Data;
using Skein.Data.Tables.Writing;

namespace Skein.Benchmarks.Streaming;

/// <summary>A temporary folder with a generated table and its own data cache, in which commands are run and timed.</summary>
internal sealed class TableBench(string skein) : IDisposable
{
    private const int BatchRows = 2000;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-stream-").FullName;

    /// <summary>The cgroup that commands run in, or null.</summary>
    public string? Group { get; init; }

    public string Data => PathOf("table.parquet");

    public string PathOf(string name) => Path.Combine(folder, name);

    /// <summary>Writes float64 noise whose first column reveals the label <c>y</c>. The rows are sorted by label.</summary>
    public void Generate(long rows, int columns)
    {
        var random = new Random(1);
        ColumnSpec[] specs =
            [.. Enumerable.Range(0, columns).Select(static i => new ColumnSpec(i == 0 ? "y" : $"x{i}", ColumnKind.Number))];
        TableWriter.Write(Data, specs, Enumerable.Range(0, (int)((rows + BatchRows - 1) / BatchRows)).Select(batch =>
        {
            int label = 2L * batch * BatchRows < rows ? 0 : 1;
            return (IReadOnlyList<Column>)[.. specs.Select((spec, i) => Column.FromNumbers(spec.Name, Values(i, label)))];
        }));

        double[] Values(int column, int label)
        {
            var values = new double[BatchRows];
            double shift = column == 1 ? 0.8 * label : 0;
            foreach (ref double value in values.AsSpan()) value = column == 0 ? label : random.NextDouble() + shift;
            return values;
        }
    }

    public void ClearCache()
    {
        if (Directory.Exists(PathOf("skein/rows"))) Directory.Delete(PathOf("skein/rows"), recursive: true);
    }

    /// <summary>Trains for one epoch in the run directory <paramref name="run"/>.</summary>
    public Task<Measured> TrainAsync(string run, string options, string? memory = null, int exitCode = 0) =>
        RunAsync(["train", Data, "--target", "y", "--epochs", "1", "--run-dir", PathOf(run), .. options.Split(' ')], memory, exitCode);

    /// <summary>Runs a command with <c>SKEIN_DATA_MEMORY</c> set to <paramref name="memory"/>.</summary>
    /// <exception cref="InvalidOperationException">The exit code is not the expected one.</exception>
    public async Task<Measured> RunAsync(string[] arguments, string? memory = null, int exitCode = 0)
    {
        // The last line of the shell's "times" is the user and system time of its children.
        const string Script = """[ -z "$0" ] || echo $$ >"$0/cgroup.procs" || exit 9; "$@"; code=$?; times; exit $code""";
        var start = new ProcessStartInfo("sh", ["-c", Script, Group ?? "", skein, .. arguments, "--json"])
        {
            RedirectStandardOutput = true,
            Environment = { ["XDG_CACHE_HOME"] = folder, ["SKEIN_DATA_MEMORY"] = memory, ["OMP_NUM_THREADS"] = "1" },
        };
        using Process process = Process.Start(start)!;
        string[] lines = (await process.StandardOutput.ReadToEndAsync()).TrimEnd().Split('\n');
        await process.WaitForExitAsync();
        if (process.ExitCode != exitCode) throw new InvalidOperationException($"skein {arguments[0]}: exit code {process.ExitCode}");
        double seconds = lines[^1].Split(['m', 's', ' '], StringSplitOptions.RemoveEmptyEntries)
            .Select(static (part, i) => double.Parse(part, CultureInfo.InvariantCulture) * (i % 2 == 0 ? 60 : 1)).Sum();
        return new(seconds, exitCode == 0 ? JsonSerializer.Deserialize<JsonElement>(lines[^3]) : default);
    }

    /// <summary>Returns a field of every step of a run; of a repeated step, the last value.</summary>
    public Dictionary<long, double> Steps(string run, string field)
    {
        var values = new Dictionary<long, double>();
        foreach (JsonElement line in File.ReadLines(PathOf($"{run}/metrics.jsonl")).Select(static line => JsonElement.Parse(line)))
        {
            if (!line.TryGetProperty("elapsed_seconds", out _)) continue;
            values[line.GetProperty("step").GetInt64()] = line.GetProperty(field).GetDouble();
        }

        return values;
    }

    public void Dispose() => Directory.Delete(folder, recursive: true);
}

/// <summary>A finished command: the CPU time of all its processes, and its JSON result.</summary>
internal sealed record Measured(double CpuSeconds, JsonElement Result)
{
    public double this[string field] => Result.GetProperty(field).GetDouble();
}
