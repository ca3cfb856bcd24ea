using System.Buffers.Binary;
using System.Text.Json;
using System.Xml.Linq;

namespace Skein.EndToEnd.Packages;

/// <summary>Gives every command of the installed tool a small real task. Commands that need each other share one scenario.</summary>
internal sealed class ToolScenarios
{
    // The digits' MLP has the layers 64x128 and 128x10, with biases; 1,437 of the 1,797 digits are training samples.
    private const int Parameters = (64 * 128) + 128 + (128 * 10) + 10;
    private const int Samples = 1437;

    private readonly PackageFeed feed;
    private readonly string folder;
    private readonly Lazy<Task<JsonElement>> training;
    private readonly Dictionary<string, Lazy<Task>> scenarios = [];
    private readonly HashSet<string> started = [];

    public ToolScenarios(PackageFeed feed)
    {
        this.feed = feed;
        folder = feed.MakeFolder("commands");
        training = new(() => JsonAsync(
            "train", "digits --workers 2 --max-steps 20 --checkpoint-every 10 --trace steps=5..15 --run-dir run"));
        Add(TrainAsync, "train");
        Add(TuneAsync, "tune");
        Add(LaunchAndReplayAsync, "launch", "replay");
        Add(PredictAsync, "predict", "evaluate", "explain");
        Add(GenerateAsync, "generate");
        Add(ParameterServersAsync, "parameter-server coordinate", "parameter-server serve");
        Add(FunctionAsync, "function");
        Add(PlacementAsync, "parameter-server placement");
        Add(FederationAsync, "federated server", "federated client", "federated status", "federated devices");
        Add(SimulateFederationAsync, "federated simulate", "federated audit");
        Add(PartitionAsync, "federated partition");
        Add(PrivacyAsync, "federated privacy");
        Add(ConvertTableAsync, "data convert", "data inspect");
        Add(ReadCheckpointsAsync, "checkpoint list", "checkpoint inspect", "checkpoint verify");
        Add(WriteCheckpointsAsync, "checkpoint reshard", "checkpoint diff", "checkpoint convert");
        Add(InspectRunAsync, "diagnose", "recorder", "top");
        Add(TraceAsync, "trace summary", "trace diff");
        Add(PlotAsync, "plot");
        Add(ExportAsync, "export");
        Add(ShowRunAsync, "report", "dashboard");
        Add(SubmitAsync, "submit slurm", "submit ssh", "jobs list", "jobs status", "jobs logs", "jobs cancel");
        Add(BenchAsync, "bench");
        Add(BenchTrainingAsync, "bench train");
        Add(PlanAsync, "plan");
        Add(DescribeKubernetesJobAsync, "submit kubernetes");
        Add(SimulateClusterAsync, "simulate allreduce", "simulate train");
        Add(DoctorAsync, "doctor");

        void Add(Func<Task> run, params string[] commands)
        {
            var scenario = new Lazy<Task>(run);
            foreach (string command in commands) scenarios.Add(command, scenario);
        }
    }

    /// <summary>Runs the scenario of a command such as <c>checkpoint list</c>, and fails if there is none.</summary>
    public async Task RunAsync(string command)
    {
        Assert.True(scenarios.TryGetValue(command, out Lazy<Task>? scenario), $"add a scenario for 'skein {command}' to ToolScenarios");
        await scenario.Value;
        Assert.Contains(command, started);
    }

    private async Task TrainAsync()
    {
        JsonElement result = await training.Value;
        Assert.Equal((2, 20, Parameters), (Number(result, "world_size"), Number(result, "steps"), Number(result, "parameter_count")));
        Assert.True(result.Losses()[^1] < result.Losses()[0]);
    }

    private async Task TuneAsync()
    {
        JsonElement study = await JsonAsync(
            "tune", "digits --space learning-rate=choice(0.05,1e29) --sampler grid --scheduler none --max-steps 5 --parallel 2");
        Assert.Equal(["completed", "diverged"], Column<string>(study, "trials", "state"));
        Assert.True(File.Exists(Path.Combine(study.GetProperty("best").RunDirectory(), "model", "model.safetensors")));
    }

    private async Task LaunchAndReplayAsync()
    {
        await TextAsync("launch", $"-n 2 --elastic 1:2 --run-dir elastic -- {feed.Tool} train digits --max-steps 4");
        JsonElement original = TrainingResult.Parse(await File.ReadAllTextAsync(PathOf("elastic/summary.json")));
        Assert.Equal(original.Checksum(), (await JsonAsync("replay", "elastic")).Checksum());
    }

    private async Task DescribeKubernetesJobAsync()
    {
        Assert.Contains("  completions: 3", await TextAsync("submit kubernetes", "--image skein --nodes 3 --dry-run -- true"));

        // Other commands do not pay for the client's 12 MB.
        string mapped = string.Concat(await TextAsync("launch", "-n 1 -- sh -c cat</proc/$PPID/maps"));
        Assert.Contains("Skein.Hosting.dll", mapped);
        Assert.DoesNotContain("KubernetesClient.dll", mapped);
    }

    private async Task PredictAsync()
    {
        File.Copy(TestKit.Repository.PathOf("data/penguins.csv"), PathOf("birds.csv"));
        await TextAsync("train", "birds.csv --target species --epochs 10 --run-dir birds");
        await TextAsync("predict", "birds birds.csv --output species.csv");
        Assert.StartsWith("Adelie,", File.ReadLines(PathOf("species.csv")).ElementAt(1), StringComparison.Ordinal);
        // Only the held-out fifth of the 344 birds is new to the model.
        Assert.Equal(69, Number(await JsonAsync("evaluate", "birds birds.csv"), "rows"));

        // Trees also show that the installed tool finds LightGBM.
        await File.WriteAllLinesAsync(PathOf("line.csv"), ["a,b,y", .. Enumerable.Range(0, 100).Select(static i => $"{i % 7},{i},{i}.5")]);
        await TextAsync("train", "line.csv --target y --column b:number --model trees --trees 5 --run-dir line");
        Assert.Equal(["b", "a"], Column<string>(await JsonAsync("explain", "line line.csv"), "columns", "name"));
    }

    private async Task GenerateAsync()
    {
        await File.WriteAllTextAsync(PathOf("text.txt"), string.Concat(Enumerable.Repeat("one two three four five\n", 200)));
        await TextAsync("train", "language-model --text text.txt --tokenizer bytes --context 8 --batch-size 4 --max-steps 2 --run-dir lm");
        JsonElement generated = await JsonAsync("generate", "lm --prompt one --tokens 5 --temperature 0");
        Assert.InRange(generated.GetProperty("text").GetString()!.Length, 1, 5);
    }

    private async Task ParameterServersAsync()
    {
        const string Listening = "coordinator at ";
        (string, string?) secret = ("SKEIN_JOB_SECRET", SkeinProcess.Secret(1));
        await using SkeinProcess coordinator = Start("parameter-server coordinate", "--workers 1 --servers 1", secret);
        await coordinator.WaitForLinesAsync(1, static line => line.StartsWith(Listening, StringComparison.Ordinal));
        string address = coordinator.Errors.First(static line => line.StartsWith(Listening, StringComparison.Ordinal))[Listening.Length..];
        await using SkeinProcess server = Start("parameter-server serve", $"--coordinator {address}", secret);
        await using SkeinProcess worker = Start(
            "train", "digits --strategy parameter-server --max-steps 3 --json --run-dir served",
            secret, ("RANK", "0"), ("WORLD_SIZE", "1"), ("SKEIN_COORDINATOR", address));
        Assert.Equal(3, Assert.Single((await TrainingResult.OfAsync(worker)).Numbers<long>("server_updates")));
        await SucceedAsync(server);
        await SucceedAsync(coordinator);
    }

    private async Task ExportAsync()
    {
        await training.Value;
        JsonElement result = await JsonAsync("export", "run --output digits.onnx");
        Assert.Equal(new FileInfo(PathOf("digits.onnx")).Length, Number(result, "bytes"));
    }

    // Real clusters need root; see SubmitSlurmTests and SubmitSshTests. Here, the only host is this machine behind a stand-in for ssh.
    private async Task SubmitAsync()
    {
        Assert.Contains("#SBATCH --nodes=3", await TextAsync("submit slurm", "--nodes 3 --dry-run -- true"));
        string host = Directory.CreateDirectory(PathOf("host")).FullName;
        await File.WriteAllTextAsync(PathOf("host/ssh"), "#!/bin/sh\nfor last; do :; done\neval \"$last\"\n");
        if (!OperatingSystem.IsWindows()) File.SetUnixFileMode(PathOf("host/ssh"), UnixFileMode.UserRead | UnixFileMode.UserExecute);
        await File.WriteAllTextAsync(PathOf("hosts"), "here\n");
        Assert.Equal(["[0] hello"], await RunAsync("submit ssh", "--hosts hosts --name greeting --connection-timeout 200 -- echo hello"));
        Assert.Equal(["[0] hello"], await RunAsync("jobs logs", "greeting"));
        foreach (string command in (string[])["jobs list", "jobs cancel", "jobs status"])
        {
            Assert.Contains("succeeded", (await RunAsync(command, "greeting"))[^1], StringComparison.Ordinal);
        }

        async Task<string[]> RunAsync(string command, string arguments)
        {
            await using SkeinProcess process = Start(
                command, arguments, ("PATH", $"{host}:{Environment.GetEnvironmentVariable("PATH")}"), ("XDG_STATE_HOME", host),
                ("XDG_CACHE_HOME", host), ("SSH_CONNECTION", null));
            await SucceedAsync(process);
            return process.Output;
        }
    }

    private async Task PlacementAsync()
    {
        string placement = string.Join('\n', await TextAsync("parameter-server placement", "digits --servers 2"));
        Assert.All(["0.weight", "0.bias", "2.weight", "2.bias"], name => Assert.Contains(name, placement, StringComparison.Ordinal));
    }

    private async Task FederationAsync()
    {
        await using SkeinProcess server = Start(
            "federated server", "--rounds 1 --local-epochs 1 --min-clients 1 --listen 127.0.0.1:0 --state state --run-dir real --json");
        string address = await server.AddressAsync();
        Assert.Equal(0, Number(await JsonAsync("federated status", "--state state"), "rounds"));
        Assert.Equal(0, (await JsonAsync("federated devices", "--state state")).GetArrayLength());
        JsonElement client = await JsonAsync(
            "federated client",
            $"--server https://{address} --token-file state/enrolment.token --server-certificate state/server.crt --state device");
        Assert.Equal((1, Samples), (Number(client, "rounds"), Number(client, "samples")));
        Assert.Equal(client.Checksum(), (await TrainingResult.OfAsync(server)).Checksum());
    }

    private async Task SimulateFederationAsync()
    {
        JsonElement result = await JsonAsync("federated simulate", "--clients 2 --rounds 2 --local-epochs 1 --run-dir simulated");
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0.3, 1);
        Assert.Equal(2, Number(await JsonAsync("federated audit", "simulated"), "rounds"));
    }

    private async Task PartitionAsync()
    {
        JsonElement partition = await JsonAsync("federated partition", "--clients 4 --plot labels.png");
        Assert.Equal(Samples, partition.Numbers<int[]>("histograms").Sum(static client => client.Sum()));
        await AssertPngAsync("labels.png", 800, 480);
    }

    private async Task PrivacyAsync()
    {
        // The Gaussian mechanism with the classic conversion has a closed form: 1 / (2 z^2) + sqrt(2 ln(1 / delta)) / z.
        JsonElement spent = await JsonAsync(
            "federated privacy", "--sampling-rate 1 --noise-multiplier 2 --steps 1 --delta 1e-5 --conversion classic");
        Assert.Equal(0.125 + (Math.Sqrt(2 * Math.Log(1e5)) / 2), spent.GetProperty("epsilon").GetDouble(), 0.01);
    }

    private async Task ConvertTableAsync()
    {
        await File.WriteAllTextAsync(PathOf("prices.csv"), "city;price\nBern;1,5\nRome;2,5\n");
        Assert.Equal(2, Number(await JsonAsync("data convert", "prices.csv prices.parquet"), "rows"));
        Assert.Equal(["category", "number"], Column<string>(await JsonAsync("data inspect", "prices.parquet"), "columns", "type"));
    }

    private async Task ReadCheckpointsAsync()
    {
        await training.Value;
        Assert.Equal([10, 20], Column<int>(await JsonAsync("checkpoint list", "run"), "checkpoints", "step"));
        Assert.Contains("model.0.weight", Column<string>(await JsonAsync("checkpoint inspect", "run"), "tensors", "name"));
        Assert.Equal([true, true], Column<bool>(await JsonAsync("checkpoint verify", "run"), "checkpoints", "sound"));
    }

    private async Task WriteCheckpointsAsync()
    {
        await training.Value;
        Assert.Equal(3, Number(await JsonAsync("checkpoint reshard", "run --ranks 3 --output three"), "ranks"));
        JsonElement diff = await JsonAsync("checkpoint diff", "run/checkpoints/step-00000010 three");
        Assert.Contains("model.0.weight", Column<string>(diff, "differences", "name"));
        await TextAsync("checkpoint convert", "run --to model.safetensors");
        byte[] file = await File.ReadAllBytesAsync(PathOf("model.safetensors"));
        Assert.Equal(Parameters * sizeof(float), file.Length - sizeof(long) - BinaryPrimitives.ReadInt64LittleEndian(file));
    }

    private async Task InspectRunAsync()
    {
        await training.Value;
        // On a busy machine one rank may well be slower, which is a finding and exit code 3.
        await using SkeinProcess diagnose = Start("diagnose", "run --json");
        int code = await diagnose.ExitAsync();
        Assert.True(code is 0 or 3, string.Join('\n', diagnose.Errors));
        Assert.Equal(code == 3, TrainingResult.Parse(diagnose.Output[^1]).GetProperty("findings").GetArrayLength() > 0);
        Assert.Equal([0, 1], Column<int>(await JsonAsync("recorder", "run"), "ranks", "rank"));
        Assert.Equal(20, Number((await JsonAsync("top", "run")).GetProperty("state"), "step"));
    }

    private async Task TraceAsync()
    {
        await training.Value;
        Assert.Equal(11, Number(await JsonAsync("trace summary", "run"), "steps"));
        JsonElement diff = await JsonAsync("trace diff", "run run");
        Assert.Equal(Assert.Single(Column<double>(diff, "changes", "before")), Assert.Single(Column<double>(diff, "changes", "after")));
    }

    private async Task PlotAsync()
    {
        await training.Value;
        await TextAsync("plot", "run --output loss.png");
        await AssertPngAsync("loss.png", 900, 560);
    }

    private async Task ShowRunAsync()
    {
        await training.Value;
        await TextAsync("report", "run --output report.html");
        Assert.Contains("digits", await File.ReadAllTextAsync(PathOf("report.html")), StringComparison.Ordinal);

        await using SkeinProcess dashboard = Start("dashboard", "run --port 0");
        await dashboard.WaitForLinesAsync(1, static line => line.StartsWith("http://127.0.0.1:", StringComparison.Ordinal));
        using var browser = new HttpClient(new SocketsHttpHandler { UseProxy = false });
        Assert.Contains("<html", await browser.GetStringAsync(new Uri(dashboard.Output[0])), StringComparison.Ordinal);
    }

    private async Task FunctionAsync()
    {
        (string, string?) secret = ("SKEIN_JOB_SECRET", SkeinProcess.Secret(43));
        await using SkeinProcess function = Start("function", "--listen 127.0.0.1", secret, ("FUNCTIONS_CUSTOMHANDLER_PORT", "0"));
        await function.WaitForLinesAsync(1, static line => line.StartsWith("http://127.0.0.1:", StringComparison.Ordinal));
        string job = "digits --strategy local-sgd --workers 2 --max-steps 2 --run-dir invoked --storage rounds --json";
        await using SkeinProcess driver = Start("train", $"{job} --functions {function.Output[0]}", secret);
        await SucceedAsync(driver);
        JsonElement result = TrainingResult.Parse(driver.Output[^1]);
        Assert.Equal(2, Number(result, "invocations") - Number(result, "retries"));
    }

    private async Task BenchAsync() =>
        Assert.Equal([true], Column<bool>(await JsonAsync("bench", "allreduce -n 2 --sizes 4KiB --iterations 5"), "results", "correct"));

    private async Task BenchTrainingAsync()
    {
        JsonElement report = await JsonAsync("bench train", "--workers 2");
        Assert.Equal(["llama", "image-classifier", "unet"], Column<string>(report, "jobs", "name"));
        Assert.All(Column<double>(report, "jobs", "data_wait_share"), static share => Assert.InRange(share, 0, 1));
        foreach (string field in (string[])["samples_per_second", "model_flops_utilization", "peak_memory_bytes"])
        {
            Assert.All(Column<double>(report, "jobs", field), static value => Assert.True(value > 0));
        }
    }

    private async Task PlanAsync()
    {
        JsonElement report = await JsonAsync("plan", "digits --workers 2 --memory 2GiB --bandwidth 1Gbit");
        Assert.Contains("dp=2,pp=1,tp=1", Column<string>(report, "plans", "mesh"));
    }

    private async Task SimulateClusterAsync()
    {
        Assert.Equal([4096], Column<int>(await JsonAsync("simulate allreduce", "--ranks 4 --sizes 4KiB"), "results", "bytes"));
        JsonElement scaling = await JsonAsync("simulate train", "--ranks 4 --parameters 1000 --step-seconds 0.1 --plot scaling.svg");
        Assert.Equal([1, 2, 4], Column<int>(scaling, "results", "ranks"));
        Assert.Equal("svg", XDocument.Load(PathOf("scaling.svg")).Root!.Name.LocalName);
    }

    private async Task DoctorAsync() => Assert.True((await JsonAsync("doctor", "--fix --mesh dp=2")).GetProperty("ok").GetBoolean());

    private async Task AssertPngAsync(string name, int width, int height)
    {
        byte[] png = await File.ReadAllBytesAsync(PathOf(name));
        Assert.Equal("PNG"u8.ToArray(), png[1..4]);
        Assert.Equal(width, BinaryPrimitives.ReadInt32BigEndian(png.AsSpan(16)));
        Assert.Equal(height, BinaryPrimitives.ReadInt32BigEndian(png.AsSpan(20)));
    }

    private SkeinProcess Start(string command, string arguments, params (string Name, string? Value)[] environment)
    {
        started.Add(command);
        return feed.Start(feed.Tool, folder, environment, $"{command} {arguments}".Split(' '));
    }

    private async Task<string[]> TextAsync(string command, string arguments)
    {
        await using SkeinProcess process = Start(command, arguments);
        await SucceedAsync(process);
        return process.Output;
    }

    private async Task<JsonElement> JsonAsync(string command, string arguments) =>
        TrainingResult.Parse((await TextAsync(command, $"{arguments} --json"))[^1]);

    private string PathOf(string name) => Path.Combine(folder, name);

    private static async Task SucceedAsync(SkeinProcess process) =>
        Assert.True(await process.ExitAsync() == 0, string.Join('\n', process.Output.Concat(process.Errors)));

    private static int Number(JsonElement json, string name) => json.GetProperty(name).GetInt32();

    private static List<T> Column<T>(JsonElement json, string rows, string name) =>
        [.. json.GetProperty(rows).EnumerateArray().Select(row => row.GetProperty(name).Deserialize<T>()!)];
}
