using System.IO.Compression;
using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd.Platforms;

/// <summary>The installed Windows tool under Wine, in a folder whose name has spaces and letters beyond ASCII.</summary>
[Collection(nameof(Wine))]
[Trait("Platform", "Wine")]
[Trait("Platform", "Linux")]
public sealed class WindowsTests(Wine wine) : IClassFixture<Wine>, IDisposable
{
    private const string Prefix = "skein größe 文 ";
    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(120);

    private readonly string folder = Directory.CreateTempSubdirectory(Prefix).FullName;

    public static TheoryData<string> PortableTests => [.. Wine.PortableTests];

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [MemberData(nameof(PortableTests))]
    public Task Portable_unit_tests_pass(string project)
    {
        string[] filters = ["--filter-trait", "Kind=System", "--filter-not-trait", "Platform=Linux", "Platform=Unix"];
        return SucceedAsync(wine.StartAsync(folder, project, [.. filters, "--no-ansi", "--progress", "off"]));
    }

    [Theory]
    [InlineData("linux-x64", "libSkiaSharp.so", "libLibTorchSharp.so libonnxruntime.so ParquetSharpNative.so lib_lightgbm.so")]
    [InlineData("win-x64", "libSkiaSharp.dll", "LibTorchSharp.dll onnxruntime.dll ParquetSharpNative.dll lib_lightgbm.dll")]
    [InlineData("osx-arm64", "libSkiaSharp.dylib", "libLibTorchSharp.dylib libonnxruntime.dylib ParquetSharpNative.dylib")]
    public async Task A_released_tool_has_the_native_libraries_of_its_system_only(string runtime, string skia, string libraries)
    {
        using ZipArchive package = await ZipFile.OpenReadAsync(await wine.PackageAsync(runtime));
        string[] files = [.. package.Entries.Select(static entry => entry.FullName.Replace("tools/net11.0/any/", ""))];
        using var reader = new StreamReader(package.Entries.Single(static entry => entry.Name == "Skein.Cli.deps.json").Open());
        string dependencies = await reader.ReadToEndAsync(), native = $"runtimes/{runtime}/native/";

        Assert.Equal([skia], files.Where(static file => file.Contains("libSkiaSharp")));
        Assert.All(files.Where(static file => file.Contains("/native/")), file => Assert.StartsWith(native, file));
        Assert.All(libraries.Split(' '), library => Assert.Contains(native + library, files));
        Assert.All(libraries.Split(' '), library => Assert.Contains(native + library, dependencies));
    }

    [Fact]
    public async Task LibTorch_and_ONNX_Runtime_name_a_missing_Visual_Cpp_runtime_in_one_line()
    {
        File.Copy(Repository.PathOf("data/penguins.csv"), PathOf("penguins.csv"));
        await OnLinuxAsync("train penguins.csv --target species --max-steps 1 --run-dir run");
        await OnLinuxAsync("export run --output model.onnx");

        (string, string)[] cases = [("train digits", "msvcp140"), ("predict model.onnx penguins.csv --output out.csv", "ONNX Runtime")];
        foreach ((string command, string library) in cases)
        {
            await using SkeinProcess process =
                await wine.StartAsync(folder, "skein", [("WINEDLLOVERRIDES", "msvcp140=")], command.Split(' '));
            Assert.Equal(1, await process.ExitAsync());
            Assert.Matches($@"{library}.*install the Visual C\+\+ Redistributable", Assert.Single(process.Errors));
        }
    }

    [Fact]
    public async Task Checkpoints_and_models_move_between_Linux_and_Windows()
    {
        File.Copy(Repository.PathOf("data/penguins.csv"), PathOf("penguins.csv"));
        const string Train = "train penguins.csv --target species --max-steps 20 --checkpoint-every 10 --json";
        JsonElement[] whole = await BothAsync($"{Train} --run-dir linux", $"{Train} --run-dir windows --workers 2 --transport shm");
        JsonElement[] resumed = await BothAsync(
            $"{Train} --run-dir linux2 --resume-from windows/checkpoints/step-00000010",
            $@"{Train} --run-dir windows2 --resume-from linux\checkpoints\step-00000010");
        await BothAsync("predict windows penguins.csv --output w-l.csv --json", "predict windows penguins.csv --output w-w.csv --json");
        await BothAsync("predict linux penguins.csv --output l-l.csv --json", "predict linux penguins.csv --output l-w.csv --json");
        await OnWindowsAsync("export linux --output model.onnx");
        await OnLinuxAsync("predict model.onnx penguins.csv --output onnx.csv");

        TrainingResult.AssertSameLosses(whole[0].Losses(), whole[1].Losses());
        Assert.All(resumed, result => Assert.Equal(TestLoss(whole[0]), TestLoss(result), 1e-5));
        Assert.Contains(Prefix, whole[1].RunDirectory());
        foreach ((string one, string other) in ((string, string)[])[("w-l", "w-w"), ("l-l", "l-w"), ("l-l", "onnx")])
        {
            Assert.Equal(Probabilities(one), Probabilities(other), static (a, b) => Math.Abs(a - b) <= 1e-5);
        }

        static double TestLoss(JsonElement result) => result.GetProperty("test_loss").GetDouble();

        double[] Probabilities(string name)
        {
            string[][] rows = [.. File.ReadLines(PathOf($"{name}.csv")).Select(static line => line.Split(','))];
            return [.. rows[1..].Select(row => double.Parse(row[Array.IndexOf(rows[0], "probability_Gentoo")]))];
        }
    }

    [Fact]
    public async Task A_training_on_two_threads_ends_with_the_losses_of_Linux()
    {
        const string Train = "train digits --max-steps 5 --json";
        string[] output = await SucceedAsync(wine.StartAsync(folder, "skein", [("OMP_NUM_THREADS", "2")], Train.Split(' ')));
        TrainingResult.AssertSameLosses(Last(await OnLinuxAsync(Train)).Losses(), Last(output).Losses());
    }

    [Fact]
    [Trait("Smoke", "Wine")]
    public async Task ZeRO_stage_3_ends_with_the_losses_of_one_process_on_Linux()
    {
        const string Train = "train digits --max-steps 5 --checkpoint-every 2 --json";
        JsonElement[] runs = await BothAsync($"{Train} --run-dir linux", $"{Train} --run-dir windows --workers 2 --strategy sharded");
        TrainingResult.AssertSameLosses(runs[0].Losses(), runs[1].Losses());
    }

    // The hooks for a program's own backward pass depend on the layouts of Microsoft's compiler.
    [Fact]
    [Trait("Smoke", "Wine")]
    public async Task LibTorch_calls_the_hooks_of_a_backward_pass()
    {
        JsonElement patches = Last(await OnWindowsAsync("doctor --json")).GetProperty("patches");

        JsonElement hooks = patches.EnumerateArray().Single(static patch => patch.GetProperty("name").GetString() == "autograd-hooks");
        Assert.Equal("ok", hooks.GetProperty("status").GetString());
    }

    [Fact]
    public async Task A_job_with_a_node_on_each_system_ends_with_the_losses_of_one_process()
    {
        // Without a strategy, the job might leave all training to its first rank.
        const string Train = "train digits --max-steps 5 --strategy ddp --json";
        string launch = $"launch -n 1 --nodes 2 --rendezvous 127.0.0.1:{LoopbackPorts.Free()}";
        (string, string?)[] job = [("SKEIN_JOB_SECRET", SkeinProcess.Secret(1)), ("SKEIN_ENCRYPTION", "on")];
        string tool = Repository.PathOf("artifacts/wine/skein/skein.exe");
        string[] onWindows = [.. $"{launch} --node-rank 1 --".Split(' '), $"Z:{tool}", .. Train.Split(' ')];
        string[] onLinux = [.. $"{launch} --node-rank 0 -- dotnet".Split(' '), SkeinProcess.Program, .. Train.Split(' ')];

        await using SkeinProcess windows = await wine.StartAsync(folder, "skein", job, onWindows);
        await using SkeinProcess linux = SkeinProcess.StartIn(folder, "dotnet", job, [SkeinProcess.Program, .. onLinux]);

        int[] codes = [await linux.ExitAsync(), await windows.ExitAsync()];
        Assert.True(codes is [0, 0], string.Join('\n', [.. linux.Errors, .. windows.Errors]));
        JsonElement together = TrainingResult.Parse(linux.Output[^1]["[0] ".Length..]);
        Assert.Equal(2, together.GetProperty("world_size").GetInt32());
        TrainingResult.AssertSameLosses(Last(await OnLinuxAsync(Train)).Losses(), together.Losses());
    }

    // Divided rows would leave a booster without any in some of these leaves, and LightGBM would crash.
    [Theory]
    [InlineData("train penguins.csv")]
    [InlineData("federated simulate penguins.csv --partition column:island")]
    public async Task Trees_are_the_same_on_Linux_and_Windows(string command)
    {
        File.Copy(Repository.PathOf("data/penguins.csv"), PathOf("penguins.csv"));
        string train = $"{command} --target species --model trees --trees 3 --tree-option min_data_in_leaf=2 --json";

        JsonElement[] runs = await BothAsync($"{train} --run-dir linux", $"{train} --run-dir windows");

        Assert.Equal(runs[0].GetProperty("test_loss").GetDouble(), runs[1].GetProperty("test_loss").GetDouble(), 1e-5);
        TrainingResult.AssertSameLosses(runs[0].Losses(), runs[1].Losses());
    }

    [Fact]
    public async Task Ctrl_C_saves_and_a_killed_launcher_leaves_no_worker_and_a_whole_checkpoint()
    {
        const string Train = "train digits --epochs 100000 --workers 2 --run-dir run";
        await using (SkeinProcess first = await StartAsync(Train))
        {
            await UntilAsync(first, () => new FileInfo(PathOf("run/metrics.jsonl")) is { Exists: true, Length: > 0 });
            // Wine turns it into the console's event.
            first.Signal(SkeinProcess.Interrupt);
            Assert.Equal(130, await first.ExitAsync());
        }

        string saved = File.ReadAllText(PathOf("run/checkpoints/latest"));
        await using SkeinProcess second = await StartAsync($"{Train} --resume --checkpoint-every 1 --keep 2");
        await UntilAsync(second, () => !Directory.Exists(PathOf($"run/checkpoints/{saved.Trim()}")));
        Assert.NotEmpty(second.Descendants);
        second.Signal(SkeinProcess.Kill);

        await second.NothingLeftAsync(Limit);
        await OnLinuxAsync($"checkpoint verify run/checkpoints/{File.ReadAllText(PathOf("run/checkpoints/latest")).Trim()}");
    }

    // Without a launcher, the process that receives Ctrl-C has loaded LibTorch, whose OpenMP library has a handler of its own.
    [Fact]
    public async Task Ctrl_C_saves_a_single_process()
    {
        await using SkeinProcess process = await StartAsync("train digits --epochs 100000 --run-dir run");
        await UntilAsync(process, () => new FileInfo(PathOf("run/metrics.jsonl")) is { Exists: true, Length: > 0 });
        process.Signal(SkeinProcess.Interrupt);

        Assert.Equal(130, await process.ExitAsync());
        await OnLinuxAsync("checkpoint verify run/checkpoints");
    }

    [Fact]
    public async Task A_run_recognizes_its_own_checkpoints_in_another_case()
    {
        const string Train = "train digits --checkpoint-every 2 --run-dir run --json";
        await OnLinuxAsync($"{Train} --max-steps 4");

        JsonElement resumed = Last(await OnWindowsAsync($@"{Train} --max-steps 4 --resume-from RUN\checkpoints\step-00000002"));

        Assert.Equal(2, resumed.GetProperty("resumed_from_step").GetInt32());
    }

    [Fact]
    public async Task A_killed_worker_is_named_and_an_elastic_job_over_TCP_continues()
    {
        const string Train = "train digits --max-steps 30 --transport tcp --chaos kill:rank=1,step=10";
        await using SkeinProcess plain = await StartAsync($"{Train} --workers 2 --run-dir plain");
        Assert.NotEqual(0, await plain.ExitAsync());
        Assert.Contains("rank 1 was", string.Join('\n', plain.Errors));

        JsonElement survived = Last(await OnWindowsAsync($"{Train} --elastic 1:2 --run-dir elastic --json"));
        Assert.Equal(survived.Checksum(), Last(await OnWindowsAsync("replay elastic --json")).Checksum());
    }

    [Fact]
    public async Task A_study_runs_and_the_dashboard_serves_it()
    {
        await OnWindowsAsync("tune digits --space learning-rate=log(1e-3,1) --epochs 2 --trials 2 --rungs 2 --parallel 2 --run-dir study");
        await using SkeinProcess dashboard = await StartAsync($"dashboard study --port {LoopbackPorts.Free()}");
        await dashboard.WaitForLinesAsync(1, static line => line.StartsWith("http://", StringComparison.Ordinal));

        using var client = new HttpClient();
        Assert.Contains("<html", await client.GetStringAsync(new Uri(dashboard.Output[0])));
        string[] finished = [.. Directory.GetDirectories(PathOf("study")).Where(static run => File.Exists($"{run}/summary.json"))];
        Assert.Contains(PathOf("study/defaults"), finished);
        Assert.Equal(2, finished.Count(static run => Path.GetFileName(run) != "defaults"));
    }

    [Fact]
    public async Task A_language_model_is_fine_tuned_as_on_Linux()
    {
        File.WriteAllLines(
            PathOf("pairs.jsonl"), Enumerable.Range(0, 20).Select(static i => $$"""{"prompt": "{{i}}", "completion": " dog"}"""));
        Directory.CreateSymbolicLink(PathOf("llama"), Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/llama2"));
        const string Train = "train pairs.jsonl --model llama --lora 2 --max-steps 3 --json";

        JsonElement[] results = await BothAsync($"{Train} --run-dir linux", $"{Train} --run-dir windows");

        TrainingResult.AssertSameLosses(results[0].Losses(), results[1].Losses());
    }

    // Wine 8 has neither ECDSA keys nor the server side of TLS.
    [Fact]
    public async Task A_federated_client_trains_with_a_coordinator_on_Linux()
    {
        await using SkeinProcess server = StartOnLinux(
            $"federated server --rounds 2 --min-clients 1 --state server --listen 127.0.0.1:{LoopbackPorts.Free()} --json");
        string[] client = await OnWindowsAsync(
            $@"federated client --server https://{await server.AddressAsync()} --token-file server\enrolment.token "
            + @"--server-certificate server\server.crt --partition 0/2 --state device --json");

        Assert.Equal((await TrainingResult.OfAsync(server)).Checksum(), Last(client).Checksum());
    }

    [Theory]
    [InlineData("doctor", "two ranks exchanged data over loopback")]
    [InlineData("plan digits --workers 2 --memory 2GiB", "best: skein train digits")]
    [InlineData("train digits --strategy parameter-server --workers 2 --max-steps 5 --run-dir größe文", "The model is in größe文")]
    [InlineData("submit kubernetes --image skein --nodes 2 --dry-run -- skein train digits --run-dir s3://runs/a", "kind: Job")]
    public async Task Command_works(string command, string expected) =>
        Assert.Contains(expected, string.Join('\n', await OnWindowsAsync(command)));

    [Theory]
    [InlineData("submit slurm --nodes 2 -- skein train digits")]
    [InlineData("submit ssh --hosts hosts.txt -- skein train digits")]
    public async Task Command_says_that_it_needs_Linux(string command)
    {
        File.WriteAllText(PathOf("hosts.txt"), "127.0.0.1\n");
        await using SkeinProcess process = await StartAsync(command);

        Assert.Equal(2, await process.ExitAsync());
        Assert.Contains("needs Linux", Assert.Single(process.Errors));
    }

    private static JsonElement Last(string[] output) => TrainingResult.Parse(output[^1]);

    private static async Task<string[]> SucceedAsync(Task<SkeinProcess> starting)
    {
        await using SkeinProcess process = await starting;
        int code = await process.ExitAsync();
        Assert.True(code == 0, string.Join('\n', [$"exit code {code}", .. process.Output, .. process.Errors]));
        return process.Output;
    }

    private static async Task UntilAsync(SkeinProcess process, Func<bool> condition)
    {
        for (long end = Environment.TickCount64 + (long)Limit.TotalMilliseconds; !condition(); await Task.Delay(20))
        {
            Assert.True(Environment.TickCount64 < end, string.Join('\n', process.Errors));
        }
    }

    private string PathOf(string name) => Path.Combine(folder, name);

    private Task<SkeinProcess> StartAsync(string command) => wine.StartAsync(folder, "skein", command.Split(' '));

    private SkeinProcess StartOnLinux(string command) =>
        SkeinProcess.StartIn(folder, "dotnet", [], [SkeinProcess.Program, .. command.Split(' ')]);

    private Task<string[]> OnWindowsAsync(string command) => SucceedAsync(StartAsync(command));

    private Task<string[]> OnLinuxAsync(string command) => SucceedAsync(Task.FromResult(StartOnLinux(command)));

    /// <summary>Runs two commands at once, and returns their JSON results.</summary>
    private async Task<JsonElement[]> BothAsync(string onLinux, string onWindows)
    {
        Task<SkeinProcess> windows = StartAsync(onWindows);
        // Without Wine, this skips the test.
        await windows;
        return [.. (await Task.WhenAll(OnLinuxAsync(onLinux), SucceedAsync(windows))).Select(Last)];
    }
}
