using System.Text.Json.Nodes;
using System.Text.RegularExpressions;
using Skein.Core.Files;
using Skein.Training.Checkpointing;
using Skein.Training.LibTorch;
using Skein.Workloads;
using Skein.Workloads.Trained;
using TorchSharp;

namespace Skein.Cli.Tests;

/// <summary>Counts a step of every network's default recipe on two simulated GPUs with NCCL. benchmarks/README.md has the counts.</summary>
[Trait("Tier", "Full")]
[Trait("Duration", "Long")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class DefaultGpuStepTests : IDisposable
{
    // Above 256, Muon may multiply in bfloat16.
    private const int Width = 288;

    private static readonly string[] OfLanguageAndImages =
    [
        "LanguageModelTask", "PretrainingTask", "LanguageFineTuningTask", "TextClassificationTask", "ImageClassificationTask",
        "DetectionTask", "SegmentationTask",
    ];

    private readonly TemporaryDirectory directory = new("skein-gpu-steps-");

    public static TheoryData<string, string> Jobs =>
    [
        .. TaskRegistry.All.Where(static task => task.Traits.Devices?.Contains("cuda") != false)
            .Select(static task => (task.GetType().Name, "ddp")),
        ("PretrainingTask", "sharded"),
        ("DetectionTask", "sharded"),
    ];

    public void Dispose() => directory.Dispose();

    [Theory]
    [MemberData(nameof(Jobs))]
    public async Task A_step_waits_at_most_twice_copies_only_numbers_and_updates_in_under_300_launches(string task, string strategy)
    {
        string? libTorch = Environment.GetEnvironmentVariable("SKEIN_LIBTORCH");
        Assert.SkipUnless(Path.GetFileName(libTorch) == "simulated-gpu", "./test gpu runs this class on simulated GPUs");
        TaskSample sample = TaskSamples.All[task];
        // Fewer images or classes would get the classic recipe.
        string data = task == "ImageClassificationTask"
            ? TaskSamples.Images(directory.FullPath, 540, "a", "b", "c")
            : sample.Write(directory.FullPath);
        JobSpec job = Widen(sample.Job) with
        {
            Workload = data,
            RunDirectory = directory.PathOf("run"),
            Workers = 2,
            Strategy = strategy,
            Device = "cuda",
            MaxSteps = 3,
        };
        Dictionary<string, string> variables = new() { ["SIMULATED_GPU_LOG"] = directory.PathOf("log") };

        JobResult result = await NewTaskTests.Runner.RunIsolatedAsync(job, variables, TestContext.Current.CancellationToken);

        Assert.True(result.ExitCode == 0, result.Failure);
        Assert.Equal(task, TaskRegistry.Of(ModelFolder.Describe(directory.PathOf("run"))).GetType().Name);
        foreach (string[] step in Enumerable.Range(0, 2).Select(ReadThirdStep))
        {
            string[] waits = Array.FindAll(step, static line => line.StartsWith("wait", StringComparison.Ordinal));
            // The update begins with the gradient norm, or else with the wait for the loss.
            int launches = step.SkipWhile(static line => !Regex.IsMatch(line, "^wait|_foreach_norm|_fused_(adam|sgd)|launch adam_"))
                .Count(static line => line.Contains("launch "));
            TestContext.Current.TestOutputHelper!.WriteLine($"{launches} launches, {string.Join(", ", waits)}");
            Assert.InRange(waits.Length, 0, strategy == "ddp" ? 1 : 2);
            Assert.All(waits, static wait => Assert.Matches(@"^wait (download \[(1, 1)?\]|runtime)$", wait));
            Assert.InRange(launches, 1, 299);
            Assert.DoesNotContain(step, static line => line.Contains("hardshrink"));
            Assert.Equal(OfLanguageAndImages.Contains(task), step.Any(static line => line.Contains("BFloat16")));
        }
    }

    /// <summary>Gives a job a wide model, if its task lets the user choose the width.</summary>
    private JobSpec Widen(JobSpec job)
    {
        if (job.ModelSize is not null)
        {
            string llama = $$"""
                {"model_type": "llama", "hidden_size": {{Width}}, "intermediate_size": {{2 * Width}}, "num_hidden_layers": 2,
                 "num_attention_heads": 4, "num_key_value_heads": 2, "max_position_embeddings": 8, "vocab_size": 300}
                """;
            return job with { ModelSize = null, Model = TaskSamples.Lines(directory.FullPath, "config.json", [llama]) };
        }

        return Path.IsPathRooted(job.Model) ? job with { Model = WidenPretrained(job.Model) } : job;
    }

    private string WidenPretrained(string source)
    {
        string folder = Directory.CreateDirectory(directory.PathOf("model")).FullName;
        foreach (string file in Directory.GetFiles(source, "tokenizer*")) File.Copy(file, Path.Combine(folder, Path.GetFileName(file)));
        JsonNode config = JsonNode.Parse(File.ReadAllText(Path.Combine(source, "config.json")))!;
        long narrow = (long)config["hidden_size"]!;
        config["hidden_size"] = Width;
        File.WriteAllText(Path.Combine(folder, "config.json"), config.ToJsonString());
        NativeLibTorch.Load();
        using DisposeScope scope = torch.NewDisposeScope();
        var tiled = SafeTensors.Read(Path.Combine(source, ModelFolder.WeightsFile)).Select(weight =>
            (weight.Name, weight.Value.repeat(Array.ConvertAll(weight.Value.shape, size => size == narrow ? Width / narrow : 1))));
        SafeTensors.Write(Path.Combine(folder, ModelFolder.WeightsFile), [.. tiled]);
        return folder;
    }

    // Every optimizer ends its step with one fused operator.
    private string[] ReadThirdStep(int gpu)
    {
        string[] log = [.. File.ReadLines(directory.PathOf("log")).Where(line => line[0] == '0' + gpu).Select(static line => line[2..])];
        int[] ends = [.. Enumerable.Range(1, log.Length).Where(end => Regex.IsMatch(log[end - 1], "_fused_(adam|sgd)|launch adam_"))];
        return log[ends[1]..ends[2]];
    }
}
