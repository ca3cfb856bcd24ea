using System.Collections.Immutable;
using System.Text;
using System.Text.Json;
using Skein.Core.Runs;
using Skein.Jobs.Commands;
using Skein.Jobs.RemoteRuns;
using Skein.Jobs.Resolving;
using Skein.Jobs.Settings;
using Skein.Jobs.Status;

namespace Skein.Cli.Tests.Faults;

/// <summary>The worker that writes a model commits it to the bucket, and the node's uploader leaves that commit alone.</summary>
[Trait("Tier", "Full")]
public sealed class BucketCommitTests : IAsyncLifetime
{
    private const string Url = "az://store/run";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-commit-").FullName;
    private readonly Dictionary<string, string?> variables = [];
    private BlobServer server = null!;

    private string[] Train =>
        ["train", Path.Combine(folder, "rows.csv"), "--target", "price", "--model", "trees", "--trees", "3", "--run-dir", Url];

    public async ValueTask InitializeAsync()
    {
        server = await BlobServer.StartAsync();
        SetVariable("AZURE_STORAGE_CONNECTION_STRING", server.ConnectionString);
        SetVariable(OperatingSystem.IsWindows() ? "TMP" : "TMPDIR", folder);
        TaskSamples.Lines(folder, "rows.csv", ["x,price", .. Enumerable.Range(0, 300).Select(static x => $"{x % 40},{x % 40 / 7}.5")]);
    }

    public async ValueTask DisposeAsync()
    {
        foreach ((string name, string? value) in variables) Environment.SetEnvironmentVariable(name, value);
        await server.DisposeAsync();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public async Task Every_node_refuses_to_extend_a_finished_run_without_checkpoints()
    {
        await InProcess.SucceedsAsync(Train);
        var same = new JobSpec { Workload = Train[1], Target = "price", Model = "trees", Trees = 3, RunDirectory = Url, Resume = true };
        string[] higher = ["--target", "price", "--model", "trees", "--trees", "4"];

        await InProcess.RefusesAsync($"{Url} has finished without…--trees…", [.. Train[..2], .. higher, "--run-dir", Url, "--resume"]);

        CheckWithoutStagedFiles(same);
        CheckWithoutStagedFiles(same with { Seed = 1 });
        Assert.Throws<UsageException>(() => CheckWithoutStagedFiles(same with { Trees = 4 }));

        void CheckWithoutStagedFiles(JobSpec spec) => RunExtension.Check(JobResolver.ValidateToRun(spec) with { RunDirectory = folder });
    }

    [Fact]
    public async Task The_model_is_uploaded_once_and_before_done_and_a_lost_log_fails_nothing()
    {
        List<string> written = [];
        server.AdmitsWrite = name =>
        {
            written.Add(name);
            return !name.Contains(RunFiles.EventsPrefix, StringComparison.Ordinal);
        };
        string[] lines = await InProcess.SucceedsAsync(Train);

        Assert.Single(written, "run/model/model.json");
        Assert.Single(written, "run/summary.json");
        Assert.True(written.LastIndexOf("run/status.json") > written.IndexOf("run/summary.json"));
        Assert.Equal(("done", 3), (Status().GetProperty("state").GetString(), Status().GetProperty("step").GetInt32()));
        Assert.Contains(lines, static line => line.Contains("could not be uploaded", StringComparison.Ordinal));
    }

    [Fact]
    public async Task A_checkpoint_in_the_bucket_generates_like_the_model_and_nothing_is_written()
    {
        TaskSample sample = TaskSamples.All["PretrainingTask"];
        await NewTaskTests.TrainAsync(
            sample.Job with { Workload = sample.Write(folder), MaxSteps = 4, CheckpointEvery = 4, RunDirectory = Url });
        server.AdmitsWrite = static _ => false;

        JsonElement ofRun = await NewTaskTests.JsonAsync("generate", Url, "--prompt", "line", "--tokens", "9");
        JsonElement ofCheckpoint =
            await NewTaskTests.JsonAsync("generate", $"{Url}/checkpoints/step-00000004", "--prompt", "line", "--tokens", "9");

        Assert.Equal(ofRun.GetProperty("text").GetString(), ofCheckpoint.GetProperty("text").GetString());
    }

    [Fact]
    public async Task A_failed_commit_fails_the_job_and_keeps_both_models()
    {
        await InProcess.SucceedsAsync(Train);
        string[] before = Model();
        server.AdmitsWrite = static name => !name.Contains("model", StringComparison.Ordinal);
        (int code, _, string[] errors) = await InProcess.RunAsync([.. Train, "--tree-option", "learning_rate=0.5"]);

        Assert.Equal(ExitCodes.Failed, code);
        Assert.Equal(before, Model());
        Assert.Equal("failed", Status().GetProperty("state").GetString());
        Assert.Equal($"skein: {Status().GetProperty("message").GetString()}", errors[^1]);
        string kept = Assert.Single(Directory.GetFiles(folder, "model.json", SearchOption.AllDirectories));
        Assert.Contains(errors, line => line.EndsWith(Directory.GetParent(kept)!.Parent!.FullName, StringComparison.Ordinal));
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public async Task A_node_that_has_not_staged_the_previous_model_never_shows_a_mixed_one(bool commitsItself)
    {
        await InProcess.SucceedsAsync(Train);
        server.Blobs = server.Blobs.Add("run/model/notes.txt", server.Blobs["run/job.json"]);
        string[] before = Model();
        List<string[]> shown = [];
        server.Admits = () =>
        {
            if (server.Blobs.ContainsKey("run/model/model.json")) shown.Add(Model());
            return true;
        };

        await new StagedRun(Url, null) { FirstRank = 1, WaitsForTraining = false }.RunAsync(staging =>
        {
            if (commitsItself) ResultsClaim.Take(staging);
            Directory.CreateDirectory(Path.Combine(staging, "model"));
            string[] names = ["job.json", "summary.json", "model/model.json", "model/model.safetensors"];
            foreach (string name in names) File.WriteAllText(Path.Combine(staging, name), "new");
            if (commitsItself) new BucketResults(staging, CheckpointLocation.Open(Url, null).AsBucket!).Commit();
            return Task.FromResult(0);
        });

        string[] after = Model();
        Assert.Contains("run/model/model.json new", after);
        Assert.All(shown, model => Assert.True(model.SequenceEqual(before) || model.SequenceEqual(after)));
        Assert.True(server.Blobs.ContainsKey("run/model/notes.txt"));
        if (commitsItself) Assert.False(server.Blobs.ContainsKey("run/model/trees.txt"));
    }

    [Fact]
    public async Task A_job_is_repeated_from_its_specification_in_the_bucket()
    {
        await InProcess.SucceedsAsync(Train);
        await InProcess.SucceedsAsync("train", "--config", $"{Url}/job.json", "--run-dir", "az://store/again");
        Assert.Equal(server.Blobs["run/model/trees.txt"].Content, server.Blobs["again/model/trees.txt"].Content);
    }

    [Fact]
    public async Task A_refused_job_changes_no_object()
    {
        await InProcess.SucceedsAsync(Train);
        ImmutableDictionary<string, BlobServer.Blob> before = server.Blobs;
        Assert.Equal(ExitCodes.BadUsage, (await InProcess.RunAsync([.. Train, "--ignore", "absent"])).ExitCode);
        Assert.Equal(before.OrderBy(static blob => blob.Key), server.Blobs.OrderBy(static blob => blob.Key));
    }

    [Fact]
    public void A_job_that_was_cut_off_leaves_the_next_job_alone()
    {
        var cutOff = new StatusFile(new(folder, "first", Url));
        cutOff.Beat(1);
        new StatusFile(new(folder, "second", Url)).Beat(7);
        cutOff.Beat(2);
        Assert.Throws<IOException>(cutOff.ConfirmOwnership);
        cutOff.Fail(2, "lost", replacesPreviousRun: true);
        Assert.Equal(("running", 7), (Status().GetProperty("state").GetString(), Status().GetProperty("step").GetInt32()));
    }

    [Fact]
    public void A_full_staging_disk_is_named_by_its_folder()
    {
        using var mirror = new RunMirror(Url, null);
        string file = Path.Combine(mirror.Directory, "job.json");
        string shown = RunUrl.Show($"No space left on device : '{file}'");
        Assert.Contains(file, shown, StringComparison.Ordinal);
        Assert.Equal(shown, RunUrl.Show(shown));
        Assert.DoesNotContain(mirror.Directory, RunUrl.Show($"cannot read {file}"), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(0, 100)]
    [InlineData(1 << 20, 100)]
    [InlineData(20 << 20, 6)]
    public void The_first_hour_has_few_uploads_and_fewer_of_large_files(long bytes, int max)
    {
        int uploads = 0;
        for (TimeSpan age = TimeSpan.Zero; age < TimeSpan.FromHours(1); age += UploadPace.PauseAfter(age, bytes, TimeSpan.Zero)) uploads++;
        Assert.InRange(uploads, 6, max);
    }

    private JsonElement Status() => JsonElement.Parse(server.Blobs["run/status.json"].Content);

    private string[] Model() =>
    [
        .. server.Blobs.Where(static blob => blob.Key.StartsWith("run/model/", StringComparison.Ordinal))
            .Select(static blob => $"{blob.Key} {Encoding.Latin1.GetString(blob.Value.Content)}").Order(StringComparer.Ordinal),
    ];

    private void SetVariable(string name, string value)
    {
        variables[name] = Environment.GetEnvironmentVariable(name);
        Environment.SetEnvironmentVariable(name, value);
    }
}
