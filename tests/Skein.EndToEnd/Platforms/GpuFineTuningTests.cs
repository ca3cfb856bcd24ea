using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.EndToEnd.Platforms;

/// <summary>The memory and the copies of a LoRA fine-tune on a simulated GPU.</summary>
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
[Trait("Workers", "Cold")]
public sealed class GpuFineTuningTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-gpu-fine-tuning-").FullName;
    private readonly string model = Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/llama3");

    public GpuFineTuningTests() => Assert.SkipUnless(
        Path.GetFileName(Environment.GetEnvironmentVariable("SKEIN_LIBTORCH")) == "simulated-gpu",
        "only simulated GPUs have counters and a memory limit");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Micro_batches_follow_the_free_memory_even_with_dropout()
    {
        string peaks = Path.Combine(folder, "peaks");
        await using (SkeinProcess whole = Train(("SIMULATED_GPU_PEAKS", peaks), "whole")) await TrainingResult.OfAsync(whole);
        long peak = long.Parse(File.ReadLines(peaks).Last().Split()[1], provider: null);

        await using SkeinProcess split = Train(("SIMULATED_GPU_BYTES", $"{peak / 2}"), "split", "--lora-dropout", "0.05");

        JsonElement plan = (await TrainingResult.OfAsync(split)).GetProperty("training_plan");
        Assert.InRange(plan.GetProperty("gradient_accumulation").GetInt32(), 2, 32);
    }

    [Fact]
    public async Task A_job_that_cannot_fit_is_refused_before_it_writes_a_file()
    {
        await using SkeinProcess training = Train(("SIMULATED_GPU_BYTES", "5000"), "refused");

        Assert.Equal(2, await training.ExitAsync());
        Assert.Contains(training.Errors, static line => line.Contains("are free", StringComparison.Ordinal));
        Assert.False(Directory.Exists(Path.Combine(folder, "refused")));
    }

    [Fact]
    public async Task The_final_evaluations_do_not_read_the_frozen_weights_again()
    {
        string log = Path.Combine(folder, "calls");
        JsonElement config = JsonElement.Parse(File.ReadAllText(Path.Combine(model, "config.json")));
        int vocabulary = config.GetProperty("vocab_size").GetInt32(), width = config.GetProperty("hidden_size").GetInt32();

        await using SkeinProcess training = Train(("SIMULATED_GPU_LOG", log), "logged");
        await TrainingResult.OfAsync(training);

        // Ten blocks of test rows are evaluated. The embedding and the head have this shape.
        int copies = Regex.Count(File.ReadAllText(log), $@"download \[({vocabulary * width}|{vocabulary}, {width})\]");
        Assert.InRange(copies, 1, 10);
    }

    private SkeinProcess Train((string, string) variable, string run, params string[] options)
    {
        string data = Path.Combine(folder, "texts.jsonl");
        File.WriteAllLines(
            data, Enumerable.Range(0, 120).Select(static row => $$"""{"text": "the lazy dog {{row}} has tea in the rain"}"""));
        string[] job = ["train", data, "--model", model, "--lora", "2", "--batch-size", "32", "--max-steps", "2", "--device", "cuda"];
        return SkeinProcess.Start([variable], [.. job, "--json", "--run-dir", Path.Combine(folder, run), .. options]);
    }
}
