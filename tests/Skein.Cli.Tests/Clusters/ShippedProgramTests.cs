using Skein.Hosting.Clusters;
using Skein.Jobs.RemoteRuns;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Tests.Clusters;

/// <summary>A program's way from its publish folder through a storage to a pod.</summary>
public sealed class ShippedProgramTests : IDisposable
{
    private const string Entry = "publish/Train.dll";

    private static readonly string[] Shipped =
        ["Skein.Training.dll", "TorchSharp.dll", "Train", "Train.dll", "Train.runtimeconfig.json", "data/a b.csv", "libLibTorchSharp.so"];

    private readonly ClusterSandbox box = new();
    private readonly FolderStorage storage;

    public ShippedProgramTests()
    {
        storage = new FolderStorage(box.PathOf("run"));
        string[] omitted = ["libtorch_cpu.so", "libgomp-98b21ff3.so.1", "runtimes/linux-x64/native/libc10.so", "runtimes/win/lib/a.dll"];
        foreach (string name in Shipped.Concat(omitted)) box.Write($"publish/{name}", $"content of {name}");
    }

    public void Dispose() => box.Dispose();

    [Fact]
    public void A_changed_program_uploads_one_file_and_the_earlier_job_keeps_its_version()
    {
        string first = Upload();
        box.Write(Entry, "changed");
        string second = Upload();

        // The files, the changed one and two lists.
        Assert.Equal(Shipped.Length + 3, storage.Files("program").Count);
        Assert.True(ProgramFolder.Download(storage, first, box.PathOf("first")));
        Assert.Equal(Shipped.Length, Directory.GetFiles("first", "*", SearchOption.AllDirectories).Length);
        Assert.All(Shipped, static name => Assert.Equal($"content of {name}", File.ReadAllText($"first/{name}")));
        ProgramFolder.Download(storage, second, box.PathOf("second"));
        Assert.Equal("changed", File.ReadAllText("second/Train.dll"));
    }

    [Fact]
    public void Another_command_resumes_a_runs_checkpoints_only_on_request()
    {
        var checkpoints = new FolderStorage(box.PathOf("run/checkpoints"));
        SubmittedCommand.Record(storage, checkpoints, ["crashes at its start"]);
        SubmittedCommand.Record(storage, checkpoints, ["first"]);
        box.Write("run/checkpoints/step-00000010/index.json", "{}");

        SubmittedCommand.Record(storage, checkpoints, ["first"]);
        Assert.Throws<ClusterException>(() => SubmittedCommand.Record(storage, checkpoints, ["second"]));
        Assert.Throws<ClusterException>(() => SubmittedCommand.Record(storage, checkpoints, ["first", "--rate", "0.1"]));
        SubmittedCommand.Record(storage, checkpoints: null, ["second"]);
        SubmittedCommand.Record(storage, checkpoints, ["second"]);
    }

    [Fact]
    public void A_CUDA_build_keeps_its_own_LibTorch()
    {
        box.Write("publish/libtorch_cuda.so", "");
        Assert.False(ProgramFolder.Download(storage, Upload(), box.PathOf("pod")));
        Assert.True(File.Exists("pod/libtorch_cpu.so"));
    }

    [Fact]
    public void A_damaged_or_missing_file_is_named()
    {
        string id = Upload();
        string hash = storage.Files("program").Keys.First(name => name != id);

        box.Write($"run/program/{hash}", "other");
        Assert.Contains(hash, Assert.Throws<InvalidDataException>(() => ProgramFolder.Download(storage, id, box.PathOf("a"))).Message);
        File.Delete($"run/program/{hash}");
        Assert.Contains(hash, Assert.Throws<UsageException>(() => ProgramFolder.Download(storage, id, box.PathOf("b"))).Message);
    }

    [Fact]
    public void A_file_that_changes_during_the_submission_is_not_stored()
    {
        var folder = ProgramFolder.Read(Entry);
        box.Write(Entry, "changed");
        Assert.Throws<IOException>(() => folder.Upload(storage, CancellationToken.None));
        Assert.DoesNotContain(folder.Id, storage.Files("program").Keys);
    }

    [Theory]
    [InlineData($"--run-dir s3://runs/a -- dotnet {Entry}", true)]
    [InlineData($"--run-dir s3://runs/a -- dotnet exec {Entry} --epochs 3", true)]
    [InlineData("--run-dir s3://runs/a -- publish/Train", true)]
    [InlineData("--run-dir s3://runs/a -- dotnet Train.dll", false)]
    [InlineData($"--volume runs:/runs --run-dir /runs/a -- dotnet {Entry}", false)]
    public async Task Only_a_local_program_with_a_bucket_is_shipped_and_a_dry_run_sends_nothing(string arguments, bool isShipped)
    {
        await using LoopbackService bucket = await LoopbackService.StartAsync(static _ => (500, ""));
        foreach ((string name, string? value) in TestKit.S3Server.Credentials) box.Set(name, value);

        (int code, string[] yaml, _) =
            await InProcess.RunAsync($"submit kubernetes --image i --dry-run --s3-endpoint {bucket.Url} {arguments}".Split(' '));

        Assert.Equal(0, code);
        Assert.Equal(isShipped, yaml.Any(static line => line.EndsWith("- --shipped", StringComparison.Ordinal)));
        Assert.Empty(bucket.Requests);
    }

    [Fact]
    public void A_program_for_another_system_is_refused()
    {
        File.Delete("publish/libLibTorchSharp.so");
        var job = new ClusterJob { Program = "dotnet", Arguments = [Entry], RunDirectory = "s3://runs/a" };
        Assert.Contains("-r linux-x64", Assert.Throws<ClusterException>(job.WithLocalProgram).Message);
    }

    private string Upload()
    {
        var folder = ProgramFolder.Read(Entry);
        folder.Upload(storage, CancellationToken.None);
        return folder.Id;
    }
}
