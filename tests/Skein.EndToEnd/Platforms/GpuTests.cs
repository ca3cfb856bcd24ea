using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.TestKit;
using SkiaSharp;

namespace Skein.EndToEnd.Platforms;

/// <summary>The commands with <c>--device cuda</c>. Only <c>./test gpu</c> runs this class, on real or simulated GPUs.</summary>
[Trait("Device", "Gpu")]
[Trait("Workers", "Cold")]
public sealed class GpuTests : IDisposable
{
    // The kernels of a real GPU round differently from the CPU's, and some differ from run to run.
    private const double Tolerance = 1e-3;

    private const string Fixtures = "tests/Skein.Workloads.Tests/Pretrained/fixtures";
    private const string WithDropout = "{texts} --model {gpt2} --lora 4 --lora-dropout 0.5 --learning-rate 0.05";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-gpu-").FullName;
    private readonly TrainingRuns runs;
    private int count;

    public GpuTests(TrainingRuns runs)
    {
        Assert.SkipUnless(Environment.GetEnvironmentVariable("SKEIN_TEST_DEVICE") == "cuda", "./test gpu runs this class");
        this.runs = runs;
        string[] words = ["the", "lazy", "dog", "fox", "card", "tea", "rain"];
        string[] texts = [.. Enumerable.Range(0, 60).Select(row => string.Join(' ', new Random(row).GetItems(words, 8)))];
        File.WriteAllLines(PathOf("texts.jsonl"), texts.Select(static text => JsonSerializer.Serialize(new { text })));
        File.WriteAllLines(PathOf("topics.csv"), ["text,topic", .. texts.Select(static text => $"{text},{text.Contains("the t")}")]);
        for (int index = 0; index < 40; index++)
        {
            using var bitmap = new SKBitmap(16, 16);
            bitmap.Erase(new SKColor((byte)(index % 2 * 200), (byte)(index * 6), 0));
            using SKData png = bitmap.Encode(SKEncodedImageFormat.Png, 100);
            File.WriteAllBytes($"{Directory.CreateDirectory(PathOf($"images/class{index % 2}")).FullName}/{index}.png", png.ToArray());
            File.WriteAllText(PathOf($"images/class{index % 2}/{index}.txt"), $"{index % 2} 0.4 0.5 0.5 0.6");
            File.WriteAllBytes($"{Directory.CreateDirectory(PathOf("masked")).FullName}/{index}.png", png.ToArray());
            bitmap.Erase(index % 2 == 0 ? SKColors.Black : SKColors.White);
            using SKData mask = bitmap.Encode(SKEncodedImageFormat.Png, 100);
            File.WriteAllBytes(PathOf($"masked/{index}_mask.png"), mask.ToArray());
        }
    }

    private static string LibTorch => Environment.GetEnvironmentVariable("SKEIN_LIBTORCH") ?? "";

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("digits --workers 2")]
    [InlineData("digits --workers 2 --strategy sharded --precision bf16-mixed")]
    [InlineData("digits --workers 2 --strategy local-sgd --local-steps 2")]
    [InlineData("digits --workers 2 --strategy gossip")]
    [InlineData("digits --workers 2 --strategy parameter-server")]
    [InlineData("lecture-ratings --workers 2")]
    [InlineData("language-model --text {text} --context 8 --workers 2 --strategy pipeline")]
    [InlineData("language-model --text {text} --context 8 --workers 2 --strategy tensor")]
    [InlineData("language-model --text {text} --context 8 --workers 2 --strategy mesh --mesh dp=2 --zero 1")]
    [InlineData("{texts} --model {llama3} --workers 2 --lora 2")]
    [InlineData("{texts} --model {llama3} --workers 2 --lora 2 --strategy sharded --activation-checkpointing")]
    public async Task Resumed_run_has_the_loss_of_an_uninterrupted_run_on_the_cpu(string job)
    {
        double onCpu = LossOf(await TrainAsync($"{job} --max-steps 4"));
        Assert.Equal(onCpu, LossOf(await ResumeAsync(job)), onCpu * Tolerance * (job.Contains("bf16") ? 10 : 1));
    }

    // Some of these models have dropout, which draws other masks on a GPU than on the CPU.
    [Theory]
    [InlineData("{penguins}", "--target species")]
    [InlineData("{penguins}", "--target year --task regression")]
    [InlineData("{penguins}", "--task anomaly")]
    [InlineData("{images}", "")]
    [InlineData("{images}", "--task detection --image-size 32")]
    [InlineData("{masked}", "--task segmentation")]
    [InlineData("{topics}", "--target topic --model {bert} --lora 2")]
    [InlineData("{texts}", "--model {gpt2} --lora 2")]
    [InlineData("{texts}", "--task language-model --model-size 40K --context 8 --batch-size 4")]
    public async Task Task_resumes_and_its_model_scores_the_same_on_both_devices(string data, string options)
    {
        string job = $"{data} {options} --workers 2";
        double whole = LossOf(await TrainAsync($"{job} --max-steps 4 --device cuda"));
        Assert.Equal(whole, LossOf(await ResumeAsync(job)), whole * Tolerance);

        JsonElement onCpu = (await JsonAsync($"evaluate {{resumed}} {data}")).GetProperty("metrics");
        // A language model that has trained in bfloat16 would compute in it.
        string precision = data == "{texts}" ? " --precision fp32" : "";
        JsonElement onGpu = (await JsonAsync($"evaluate {{resumed}} {data} --device cuda{precision}")).GetProperty("metrics");
        Assert.NotEmpty(onCpu.EnumerateObject());
        Assert.All(onCpu.EnumerateObject(), metric => Assert.Equal(
            metric.Value.GetDouble(), onGpu.GetProperty(metric.Name).GetDouble(), Tolerance * (1 + Math.Abs(metric.Value.GetDouble()))));
    }

    [Theory]
    [InlineData("{topics} --target topic", "{bert}", "sharded")]
    [InlineData("{topics} --target topic", "{bert}", "pipeline")]
    [InlineData("{topics} --target topic", "{bert}", "tensor")]
    [InlineData("{texts}", "{llama3} --lora 2", "pipeline --precision fp32")]
    // A language model is tested in its job's precision, which is bf16-mixed by default.
    [InlineData("{texts}", "{llama3} --lora 2", "pipeline", 10 * Tolerance)]
    public async Task Divided_models_get_the_scores_of_their_saved_folders(
        string data, string model, string strategy, double tolerance = Tolerance)
    {
        string file = data.Split()[0];
        string[] lines = File.ReadAllLines(Expand(file)[0]);
        string other = $"{{other{Path.GetExtension(Expand(file)[0])}}}";
        File.WriteAllLines(Expand(other)[0], lines.Take(24).Select(static line => line.Replace(" ", " dog ")));
        await JsonAsync($"train {data} --model {model} --max-steps 2 --run-dir {{first}}");

        JsonElement summary = await JsonAsync(
            $"train {file} --init-from {{first}} --test-data {other} --max-steps 2 --batch-size 4 --workers 2 --strategy {strategy} "
            + "--device cuda --run-dir {second}");

        string metric = model == "{bert}" ? "auc" : "loss";
        double trained = metric == "loss" ? LossOf(summary) : summary.GetProperty("test_metrics").GetProperty(metric).GetDouble();
        Assert.Equal(await EvaluateAsync("{second}"), trained, tolerance);
        Assert.Equal(await EvaluateAsync("{first}"), summary.GetProperty("initial_metrics").GetProperty(metric).GetDouble(), tolerance);

        async Task<double> EvaluateAsync(string run) =>
            (await JsonAsync($"evaluate {run} {other}")).GetProperty("metrics").GetProperty(metric).GetDouble();
    }

    [Fact]
    public async Task Automatic_workers_take_one_gpu_each()
    {
        SkipUnlessSimulated();
        await using var training = SkeinProcess.Start(
            Expand("train digits --workers auto --device cuda --max-steps 1 --json --run-dir {run}"));

        Assert.Equal(4, (await TrainingResult.OfAsync(training)).GetProperty("workers").GetInt32());
    }

    [Fact]
    public async Task The_plan_for_gpus_has_the_peak_of_its_run()
    {
        SkipUnlessSimulated();
        (_, double planned, long peak) = await PlanAndTrainAsync("{texts} --model {llama3} --lora 2", "--epochs 1");
        Assert.InRange(planned / peak, 0.8, 1.2);
    }

    [Theory]
    [InlineData("fp32")]
    [InlineData("bf16")]
    [InlineData("fp16")]
    public async Task Each_precision_trains_a_stored_base_as_the_cpu_does_within_the_planned_memory(string stored)
    {
        SkipUnlessSimulated();
        await JsonAsync("train {texts} --task language-model --model-size 3M --context 16 --batch-size 1 --max-steps 1 --run-dir {first}");
        await JsonAsync($"export {{first}} --format huggingface --dtype {stored} --output {{base}}");
        const string Job = "{texts} --model {base} --lora 2 --batch-size 1";
        JsonElement onCpu = await TrainAsync($"{Job} --max-steps 2");
        long parameters = onCpu.GetProperty("parameter_count").GetInt64();

        foreach (string precision in (string[])["fp32", "fp16-mixed", "bf16-mixed", "bf16"])
        {
            (JsonElement summary, double planned, long peak) = await PlanAndTrainAsync($"{Job} --precision {precision}", "--max-steps 2");
            TestContext.Current.TestOutputHelper!.WriteLine($"{stored} in {precision}: planned {planned:N0} bytes, peak {peak:N0}");
            Assert.InRange(planned / peak, 0.8, 1.25);
            double tolerance = precision == "fp32" ? Tolerance : 10 * Tolerance;
            Assert.Equal(onCpu.Losses(), summary.Losses(), (cpu, gpu) => Math.Abs(cpu - gpu) < tolerance * cpu);
            // A second copy in 16 bits, or the only one in 32, would take four bytes for each parameter.
            if (precision != "fp32") Assert.InRange((double)peak / parameters, 2, 3.9);
        }
    }

    [Fact]
    [Trait("Smoke", "Gpu")]
    public async Task Predictions_are_those_of_the_cpu()
    {
        await JsonAsync("train {penguins} --target species --epochs 3 --run-dir {run}");
        await JsonAsync("predict {run} {penguins} --output {cpu.jsonl}");
        await JsonAsync("predict {run} {penguins} --output {gpu.jsonl} --device cuda");
        Assert.All(Read("cpu.jsonl").Zip(Read("gpu.jsonl")), static row => Assert.Equal(row.First, row.Second, Tolerance));
        Assert.Equal(344, Read("gpu.jsonl").Length);

        double[] Read(string name) =>
            [.. File.ReadLines(PathOf(name)).Select(static line => JsonElement.Parse(line).GetProperty("probability_Adelie").GetDouble())];
    }

    [Theory]
    [InlineData("gpt2")]
    [InlineData("qwen2")]
    public async Task Generated_text_is_the_greedy_text_of_transformers(string family)
    {
        string model = Repository.PathOf($"{Fixtures}/{family}");
        string[] output = await runs.CommandAsync(
            "generate", model, "--prompt", "the lazy dog", "--temperature", "0", "--tokens", "24", "--device", "cuda", "--json");
        Assert.Equal(
            JsonElement.Parse(File.ReadAllText($"{model}/expected.json")).GetProperty("text").GetString(),
            "the lazy dog" + JsonElement.Parse(output[^1]).GetProperty("text").GetString());
    }

    [Fact]
    public async Task Seed_repeats_the_dropout_masks_of_the_gpu()
    {
        double first = LossOf(await TrainAsync($"{WithDropout} --max-steps 4 --device cuda"));
        Assert.Equal(first, LossOf(await TrainAsync($"{WithDropout} --max-steps 4 --device cuda")), 1e-5);
        // The masks matter, and they come from the GPU's generator.
        Assert.NotEqual(first, LossOf(await TrainAsync($"{WithDropout} --max-steps 4")), 1e-5);
    }

    [Fact]
    public async Task Workers_that_see_one_gpu_each_use_that_one()
    {
        await using var process = SkeinProcess.Start(
            [("CUDA_VISIBLE_DEVICES", "0")], Expand("train digits --max-steps 4 --workers 2 --device cuda --run-dir {run} --json"));
        Assert.Equal(LossOf(await TrainAsync("digits --max-steps 4")), LossOf(await TrainingResult.OfAsync(process)), Tolerance);
    }

    [Theory]
    [InlineData("0", "ok", "1 visible")]
    [InlineData("-1", "absent", "CUDA_VISIBLE_DEVICES='-1'")]
    public async Task Doctor_names_the_cuda_build_and_its_gpus(string visible, string status, string detail)
    {
        await using var process = SkeinProcess.Start([("CUDA_VISIBLE_DEVICES", visible)], "doctor", "--json");
        Dictionary<string, JsonElement> checks = (await TrainingResult.OfAsync(process)).GetProperty("checks").EnumerateArray()
            .ToDictionary(static check => $"{check.GetProperty("name")}");
        Assert.Contains("CUDA build from SKEIN_LIBTORCH", $"{checks["libtorch"].GetProperty("detail")}");
        Assert.Equal(status, checks["gpu"].GetProperty("status").GetString());
        Assert.Contains(detail, $"{checks["gpu"].GetProperty("detail")}");
    }

    // benchmarks/README.md quotes these counts.
    [Theory]
    [InlineData("{penguins} --target species", "Float")]
    [InlineData("{penguins} --task anomaly --tf32", "Float")]
    [InlineData("{images}", "BFloat16")]
    [InlineData("{images} --task detection --image-size 32", null, 299)]
    [InlineData("{topics} --target topic --model {bert} --precision bf16", "BFloat16")]
    [InlineData("{texts} --model {llama3} --precision fp32", "Float")]
    [InlineData("{texts} --model {llama3} --lora 2 --gradient-accumulation 2", "BFloat16")]
    [InlineData("{texts} --model {llama3} --lora 2 --precision bf16 --packing", "BFloat16")]
    public async Task Step_never_waits_and_multiplies_in_the_chosen_precision(string job, string? products, int maxLaunches = 15)
    {
        SkipUnlessSimulated();
        await using var process = SkeinProcess.Start(
            [("SIMULATED_GPU_LOG", PathOf("log"))],
            Expand($"train {job} --batch-size 2 --max-steps 3 --max-gradient-norm 0.001 --device cuda --run-dir {{run}} --json"));
        await TrainingResult.OfAsync(process);
        string[] step = ThirdStep();
        (int waits, int launches) = CountsOf(step);
        TestContext.Current.TestOutputHelper!.WriteLine($"{launches} launches");
        Assert.Equal(0, waits);
        Assert.InRange(launches, 7, maxLaunches);
        Assert.Equal(
            products is null ? [] : [products],
            step.Where(static line => Regex.IsMatch(line, "::(add)?mm ")).Select(static line => line.Split()[^1]).Distinct());
        Assert.Equal(
            products == "Float" && !job.Contains("--tf32"),
            process.Errors.Any(static line => line.Contains("tensor cores unused", StringComparison.Ordinal)));
    }

    [Theory]
    [InlineData("--precision fp32", "baddbmm Float")]
    [InlineData("--precision bf16-mixed", "baddbmm BFloat16")]
    [InlineData("--precision bf16", "baddbmm BFloat16")]
    public async Task Muon_orthogonalizes_a_wide_model_in_the_precision_of_its_job(string options, string products)
    {
        SkipUnlessSimulated();
        File.WriteAllText(PathOf("config.json"), """
            {"model_type": "llama", "hidden_size": 264, "intermediate_size": 264, "num_hidden_layers": 1, "num_attention_heads": 4,
             "max_position_embeddings": 8, "vocab_size": 300}
            """);
        const string Job = "{texts} --task language-model --model {config.json} --context 8 --batch-size 4 --max-steps 3";
        await using var process = SkeinProcess.Start(
            [("SIMULATED_GPU_LOG", PathOf("log"))], Expand($"train {Job} {options} --device cuda --run-dir {{run}} --json"));
        await TrainingResult.OfAsync(process);
        IEnumerable<string> firstStep = File.ReadLines(PathOf("log"))
            .TakeWhile(static line => !Regex.IsMatch(line, "_fused_adam|launch adam_"));
        Assert.EndsWith($"::{products}", firstStep.Last(static line => line.Contains("mm ")));
    }

    [Fact]
    public async Task PyTorch_has_the_documented_counts_for_the_same_llama()
    {
        SkipUnlessSimulated();
        string? python = await Python.FindAsync("torch", "transformers");
        Assert.SkipWhen(python is null, "needs PyTorch and transformers");
        (int exitCode, _, string errors) = await Python.RunAsync(
            python, [Repository.PathOf("tests/Skein.EndToEnd/Platforms/pytorch_steps.py"), LibTorch, .. Expand("{llama3} {log}")]);
        Assert.True(exitCode == 0, errors);
        Assert.Equal((1, 10), CountsOf(ThirdStep()));
    }

    [Theory]
    [InlineData(10_000, "--model")]
    [InlineData(12_000_000, "--batch-size")]
    public async Task Full_gpu_ends_the_command_with_a_remedy(int bytes, string remedy)
    {
        SkipUnlessSimulated();
        await using var process = SkeinProcess.Start(
            [("SIMULATED_GPU_BYTES", $"{bytes}")],
            Expand("train language-model --text {text} --context 32 --batch-size 128 --workers 2 --device cuda --run-dir {run}"));
        Assert.Equal(1, await process.ExitAsync());
        Assert.Matches($"cuda:[01] ran out of memory.*{remedy}", string.Join('\n', process.Errors));
        Assert.DoesNotContain(process.Errors, static line => line.Contains("frame #"));
    }

    [Fact]
    public async Task Doctor_advises_no_download_for_a_cuda_build_that_cannot_be_loaded()
    {
        string libraries = Directory.CreateDirectory(PathOf("libtorch/lib")).FullName;
        foreach (string name in (string[])["libtorch_cpu.so", "libtorch_cuda.so", "torch_cpu.dll", "torch_cuda.dll"])
        {
            File.WriteAllText(Path.Combine(libraries, name), "damaged");
        }

        await using var process = SkeinProcess.Start([("SKEIN_LIBTORCH", PathOf("libtorch"))], "doctor", "--json");
        await process.ExitAsync();
        Assert.Contains("is a CUDA build", process.Output[^1]);
        Assert.DoesNotContain("pytorch.org", process.Output[^1]);
    }

    private static void SkipUnlessSimulated() =>
        Assert.SkipUnless(Path.GetFileName(LibTorch) == "simulated-gpu", "only simulated GPUs have counters and a memory limit");

    /// <summary>Counts a step's waits, and its launches from the gradient norm to the update.</summary>
    private static (int Waits, int Launches) CountsOf(string[] step) => (
        step.Count(static line => line.Contains(" wait ")),
        step.SkipWhile(static line => !line.Contains("_foreach_norm")).Count(static line => line.Contains(" launch ")));

    /// <summary>Returns the simulated GPU's log from after the second update to the third.</summary>
    private string[] ThirdStep()
    {
        string[] log = File.ReadAllLines(PathOf("log"));
        int[] ends = [.. Enumerable.Range(1, log.Length).Where(end => Regex.IsMatch(log[end - 1], "_fused_(adam|sgd)|launch adam_"))];
        return log[ends[1]..ends[2]];
    }

    private static double LossOf(JsonElement summary) => summary.GetProperty("test_loss").GetDouble();

    /// <summary>Trains on a simulated GPU. Also returns the bytes that <c>skein plan</c> predicts, and those at the peak.</summary>
    private async Task<(JsonElement Summary, double Planned, long Peak)> PlanAndTrainAsync(string job, string length)
    {
        await using var planning = SkeinProcess.Start(Expand($"plan {job} --device cuda --json --memory 1GiB"));
        double planned = (await TrainingResult.OfAsync(planning)).GetProperty("plans")[0].GetProperty("memory_bytes").GetDouble();

        string peaks = PathOf($"peaks-{++count}");
        await using var training = SkeinProcess.Start(
            [("SIMULATED_GPU_PEAKS", peaks)], Expand($"train {job} {length} --device cuda --json --run-dir {{run-{count}}}"));
        JsonElement summary = await TrainingResult.OfAsync(training);
        return (summary, planned, long.Parse(File.ReadLines(peaks).Last().Split()[1], provider: null));
    }

    /// <summary>Trains on GPUs for two steps, then resumes from the checkpoint for two more.</summary>
    private async Task<JsonElement> ResumeAsync(string job)
    {
        string command = $"train {job} --device cuda --run-dir {{resumed}} --checkpoint-every 2 --resume";
        await JsonAsync($"{command} --max-steps 2");
        JsonElement summary = await JsonAsync($"{command} --max-steps 4");
        Assert.Equal(2, summary.GetProperty("resumed_from_step").GetInt32());
        return summary;
    }

    private Task<JsonElement> TrainAsync(string job) => JsonAsync($"train {job} --run-dir {{run-{++count}}}");

    private async Task<JsonElement> JsonAsync(string command) =>
        JsonElement.Parse((await runs.CommandAsync(command.Contains("--workers 2") ? 2 : 1, Expand($"{command} --json")))[^1]);

    /// <summary>Splits a command into words, and replaces each <c>{name}</c> by a path.</summary>
    private string[] Expand(string command) =>
    [
        .. command.Split(' ', StringSplitOptions.RemoveEmptyEntries).Select(word => word switch
        {
            "{penguins}" => Repository.PathOf("data/penguins.csv"),
            "{text}" => runs.Text,
            "{texts}" => PathOf("texts.jsonl"),
            "{topics}" => PathOf("topics.csv"),
            "{bert}" or "{gpt2}" or "{llama3}" => Repository.PathOf($"{Fixtures}/{word[1..^1]}"),
            ['{', .. var name, '}'] => PathOf(name),
            _ => word,
        }),
    ];

    private string PathOf(string name) => Path.Combine(folder, name);
}
