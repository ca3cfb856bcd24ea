using System.Collections.Immutable;
using System.Text.Json;
using Skein.Core.Runs;
using Skein.Jobs.RemoteRuns;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Tests.Faults;

/// <summary>A job trains again where a model is served, and its storage fails for good at one operation after another.</summary>
[Trait("Tier", "Full")]
public sealed class StorageFailureTests : IAsyncLifetime
{
    private const string Url = "az://store/run";
    private const string ConnectionVariable = "AZURE_STORAGE_CONNECTION_STRING";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-failing-").FullName;
    private readonly Dictionary<string, string?> variables = [];
    private BlobServer server = null!;

    public async ValueTask InitializeAsync()
    {
        server = await BlobServer.StartAsync();
        SetVariable(ConnectionVariable, server.ConnectionString);
        // A failed upload leaves its staging directory for the user.
        SetVariable(OperatingSystem.IsWindows() ? "TMP" : "TMPDIR", folder);
        var random = new Random(FaultShare.Seed);
        foreach ((string name, int level) in new[] { ("old", 0), ("new", 100) })
        {
            IEnumerable<int> values = Enumerable.Range(0, 300).Select(_ => random.Next(1000));
            TaskSamples.Lines(folder, $"{name}.csv", ["x,price", .. values.Select(x => $"{x},{level + (x / 20) + random.Next(9)}.5")]);
        }

        TaskSamples.Lines(folder, "rows.csv", ["x", "100", "900"]);
    }

    public async ValueTask DisposeAsync()
    {
        foreach ((string name, string? value) in variables) Environment.SetEnvironmentVariable(name, value);
        await server.DisposeAsync();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public async Task A_folder_keeps_a_whole_model_and_resumes_after_any_failed_operation()
    {
        await InProcess.SucceedsAsync(TrainOld(PathOf("before")));
        int operations = 0;
        string whole = Copy(PathOf("before"), "whole");
        using (new WatchedFiles(whole, () => operations++)) await InProcess.SucceedsAsync(TrainNew(whole));
        string[] models = [await PredictAsync(PathOf("before")), await PredictAsync(whole)];

        foreach (int failing in FaultShare.Choose(Enumerable.Range(0, operations), usually: 6))
        {
            string run = Copy(PathOf("before"), $"failed-{failing}");
            int done = 0;
            using (new WatchedFiles(run, Fail)) await InProcess.RunAsync(TrainNew(run));
            await CheckAsync(run, models, $"operation {failing} failed");
            await CheckAsync(PathOf($"killed-{failing}"), models, $"killed at operation {failing}");

            void Fail()
            {
                // A killed process cannot even clean up.
                if (done == failing) Copy(run, $"killed-{failing}");
                if (done++ >= failing) throw new IOException("the disk is gone");
            }
        }
    }

    [Fact]
    public async Task A_bucket_keeps_a_whole_model_and_resumes_after_any_failed_request()
    {
        (ImmutableDictionary<string, BlobServer.Blob>[] states, string[] models) = await ReplaceInBucketAsync();

        foreach (int failing in FaultShare.Choose(Enumerable.Range(0, states.Length - 1), usually: 6))
        {
            int done = 0;
            server.Blobs = states[0];
            server.Admits = () => done++ < failing;
            await InProcess.RunAsync(TrainNew(Url));
            server.Admits = null;
            // The locks of a dead job expire.
            IEnumerable<string> locks = server.Blobs.Keys.Where(static key => key.Contains(".lock.", StringComparison.Ordinal));
            server.Blobs = server.Blobs.RemoveRange(locks);

            await CheckAsync(Url, models, $"request {failing} failed");
            Assert.Equal(NamesOfModel(states[^1]), NamesOfModel(server.Blobs));
        }

        static IEnumerable<string> NamesOfModel(ImmutableDictionary<string, BlobServer.Blob> blobs) =>
            blobs.Keys.Where(static key => key.Contains("model", StringComparison.Ordinal)).Order(StringComparer.Ordinal);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_reader_gets_one_whole_model_with_its_job_while_the_bucket_changes()
    {
        ImmutableDictionary<string, BlobServer.Blob>[] states = [.. (await ReplaceInBucketAsync()).States.Distinct()];
        string[] wholes = [Download(0, pace: 0), Download(states.Length - 1, pace: 0)];

        for (int start = 0; start < states.Length; start++)
        {
            foreach (int pace in (int[])[0, 2]) Assert.Contains(Download(start, pace), wholes);
        }

        // With each of the reader's requests, the writer is some steps further.
        string Download(int state, int pace)
        {
            server.Admits = () =>
            {
                server.Blobs = states[Math.Min(state, states.Length - 1)];
                state += pace;
                return true;
            };
            using var copy = RunCopy.OfModel(Url);
            IEnumerable<string> files = Directory.GetFiles(Path.Combine(copy.Path, "model")).Order(StringComparer.Ordinal);
            return string.Join(' ', files.Append(RunFiles.OfModel(copy.Path, RunFiles.Job)).Select(ModelFiles.Sha256));
        }
    }

    [Fact]
    public async Task A_model_loads_between_the_two_renames_of_its_replacement()
    {
        string run = PathOf("run");
        await InProcess.SucceedsAsync(TrainOld(run));
        string before = await PredictAsync(run);
        await File.WriteAllTextAsync(Path.Combine(run, "model", "notes.txt"), "", TestContext.Current.CancellationToken);
        Directory.Move(Path.Combine(run, "model"), Path.Combine(run, "model.1.old"));

        Assert.Equal(before, await PredictAsync(run));
        Assert.Equal(before, await PredictAsync(Path.Combine(run, "model")));
        await InProcess.SucceedsAsync(TrainNew(run));
        Assert.True(File.Exists(Path.Combine(run, "model", "notes.txt")));
    }

    /// <summary>Returns the bucket before each request of an undisturbed job and after the last, and both models' predictions.</summary>
    private async Task<(ImmutableDictionary<string, BlobServer.Blob>[] States, string[] Models)> ReplaceInBucketAsync()
    {
        await InProcess.SucceedsAsync(TrainOld(Url));
        string before = await PredictAsync(Url);
        List<ImmutableDictionary<string, BlobServer.Blob>> states = [];
        server.Admits = () =>
        {
            states.Add(server.Blobs);
            return true;
        };
        await InProcess.SucceedsAsync(TrainNew(Url));
        server.Admits = null;
        return ([.. states, server.Blobs], [before, await PredictAsync(Url)]);
    }

    private async Task CheckAsync(string run, string[] models, string fault)
    {
        Assert.NotEqual(models[0], models[1]);
        string served = await PredictAsync(run, fault);
        Assert.True(models.Contains(served), $"{fault}: the model is neither the old nor the new one");
        (int code, string[] output, string[] errors) = await InProcess.RunAsync([.. TrainNew(run), "--resume", "--json"]);
        Assert.True(code == 0, $"{fault}: {string.Join('\n', errors)}");
        Assert.Equal(6, JsonElement.Parse(output[^1]).GetProperty("steps").GetInt32());
        Assert.True(models[1] == await PredictAsync(run, fault), $"{fault}: the resumed run has another model");
    }

    private async Task<string> PredictAsync(string run, string fault = "no fault")
    {
        string output = PathOf($"{Guid.NewGuid():N}.csv");
        (int code, _, string[] errors) = await InProcess.RunAsync("predict", run, PathOf("rows.csv"), "--output", output);
        Assert.True(code == 0, $"{fault}: {string.Join('\n', errors)}");
        return await File.ReadAllTextAsync(output);
    }

    private string[] TrainOld(string run) => Train("old.csv", run);

    private string[] TrainNew(string run) => [.. Train("new.csv", run), "--checkpoint-every", "2", "--keep", "2", "--checkpoint-sync"];

    private string[] Train(string data, string run) =>
        ["train", PathOf(data), "--target", "price", "--model", "trees", "--trees", "6", "--run-dir", run];

    private string PathOf(string name) => Path.Combine(folder, name);

    private string Copy(string source, string name)
    {
        // An open lock cannot be read, and a dead process holds none.
        string[] files = Directory.GetFiles(source, "*", SearchOption.AllDirectories);
        foreach (string file in files.Where(static file => Path.GetExtension(file) != ".lock"))
        {
            string copy = Path.Combine(PathOf(name), Path.GetRelativePath(source, file));
            Directory.CreateDirectory(Path.GetDirectoryName(copy)!);
            using var content = new FileStream(file, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete);
            using FileStream target = File.Create(copy);
            content.CopyTo(target);
        }

        return PathOf(name);
    }

    private void SetVariable(string name, string value)
    {
        variables[name] = Environment.GetEnvironmentVariable(name);
        Environment.SetEnvironmentVariable(name, value);
    }
}
