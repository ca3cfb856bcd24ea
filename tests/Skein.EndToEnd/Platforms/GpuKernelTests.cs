using System.Text.Json;
using Skein.Core.Files;

namespace Skein.EndToEnd.Platforms;

/// <summary>Language models whose sizes suit all of Skein's GPU kernels, against the composed operators on the CPU.</summary>
[Trait("Device", "Gpu")]
[Trait("Workers", "Cold")]
public sealed class GpuKernelTests : IDisposable
{
    // Gemma 3 has grouped heads, windows, norms of queries and of outputs, and GeGLU. Qwen2 has biases and SwiGLU.
    private const string Sizes = """
        "hidden_size": 32, "intermediate_size": 48, "num_hidden_layers": 2, "num_attention_heads": 4, "num_key_value_heads": 2,
        "head_dim": 16, "max_position_embeddings": 24, "vocab_size": 304
        """;

    private const string Gemma = $$"""
        {"model_type": "gemma3_text", "sliding_window": 5, "sliding_window_pattern": 2, "query_pre_attn_scalar": 16, {{Sizes}}}
        """;

    private const string Qwen = $$"""{"model_type": "qwen2", "tie_word_embeddings": true, {{Sizes}}}""";

    private static readonly string[] Kernels = ["rms_norm_backward", "gated_backward", "rotate"];

    private readonly TemporaryDirectory folder = new("skein-gpu-kernels-");
    private readonly TrainingRuns runs;

    public GpuKernelTests(TrainingRuns runs)
    {
        Assert.SkipUnless(Environment.GetEnvironmentVariable("SKEIN_TEST_DEVICE") == "cuda", "./test gpu runs this class");
        this.runs = runs;
        string[] words = ["the", "lazy", "dog", "fox", "card", "tea", "rain"];
        IEnumerable<string> texts = Enumerable.Range(0, 80).Select(row => string.Join(' ', new Random(row).GetItems(words, 3 + (row % 9))));
        File.WriteAllLines(folder.PathOf("texts.jsonl"), texts.Select(static text => JsonSerializer.Serialize(new { text })));
    }

    public void Dispose() => folder.Dispose();

    [Theory]
    [Trait("Smoke", "Gpu")]
    [InlineData("gemma", "--lora 8 --packing --activation-checkpointing", "", "flash_backward mm_into_float cross_entropy adam")]
    public Task A_packed_fine_tune_has_the_losses_of_the_cpu(string model, string job, string layout, string kernels) =>
        CompareAsync(model, job, layout, kernels);

    [Theory]
    [Trait("Duration", "Long")]
    [InlineData("qwen", "--gradient-accumulation 2", "", "flash_backward mm_into_float cross_entropy adam")]
    [InlineData("gemma", "--packing", "--precision fp32", "cross_entropy")]
    [InlineData("gemma", "", "--precision bf16", "flash_backward cross_entropy")]
    [InlineData("qwen", "", "--workers 2", "flash_backward mm_into_float cross_entropy adam")]
    [InlineData("qwen", "--packing", "--workers 2 --strategy sharded --activation-checkpointing", "flash_backward cross_entropy")]
    [InlineData("gemma", "--lora 8", "--workers 2 --strategy sharded", "flash_backward cross_entropy")]
    [InlineData("gemma", "--packing", "--workers 2 --strategy pipeline", "flash_backward")]
    [InlineData("qwen", "", "--workers 2 --strategy pipeline --schedule zero-bubble", "flash_backward")]
    [InlineData("gemma", "--packing", "--workers 2 --strategy tensor --sequence-parallel", "flash_backward")]
    [InlineData("qwen", "", "--workers 4 --strategy mesh --mesh dp=2,tp=2 --zero 3", "flash_backward")]
    public Task Every_layout_has_the_losses_of_the_cpu(string model, string job, string layout, string kernels) =>
        CompareAsync(model, job, layout, kernels);

    private async Task CompareAsync(string model, string job, string layout, string kernels)
    {
        string texts = folder.PathOf("texts.jsonl"), log = folder.PathOf("log");
        await File.WriteAllTextAsync(folder.PathOf("config.json"), model == "gemma" ? Gemma : Qwen, TestContext.Current.CancellationToken);
        await runs.CommandAsync(
            "train", texts, "--task", "language-model", "--model", folder.PathOf("config.json"), "--context", "24", "--batch-size", "4",
            "--max-steps", "2", "--run-dir", folder.PathOf("base"));
        string[] command =
        [
            "train", texts, "--model", folder.PathOf("base"), "--json",
            .. Split($"--context 24 --batch-size 4 --max-steps 6 --learning-rate 0.01 --warmup-steps 0 {job}"),
        ];
        double[] expected =
            [.. JsonElement.Parse((await runs.CommandAsync([.. command, "--unfused", "--run-dir", folder.PathOf("cpu")]))[^1]).Losses()];

        await using var process = SkeinProcess.Start(
            [("SIMULATED_GPU_LOG", log)], [.. command, .. Split(layout), "--device", "cuda", "--run-dir", folder.PathOf("gpu")]);
        double[] actual = [.. (await TrainingResult.OfAsync(process)).Losses()];

        double tolerance = layout.Contains("fp32", StringComparison.Ordinal) ? 1e-4 : 1e-2;
        Assert.Equal(expected, actual, (cpu, gpu) => Math.Abs(cpu - gpu) < tolerance * cpu);
        // Otherwise wrong gradients could hide within the tolerance.
        Assert.InRange(expected[^1], 0, 0.95 * expected[0]);
        Assert.DoesNotContain(process.Errors, static line => line.Contains("slower operators", StringComparison.Ordinal));
        if (!File.Exists(log)) return;
        // Each of the six steps launches every kernel.
        string[] launches = [.. File.ReadLines(log).Where(static line => line.StartsWith("0 launch ", StringComparison.Ordinal))];
        Assert.All(
            Kernels.Concat(Split(kernels)),
            kernel => Assert.InRange(launches.Count(line => line.Contains($" {kernel}", StringComparison.Ordinal)), 6, int.MaxValue));
    }

    private static string[] Split(string words) => words.Split(' ', StringSplitOptions.RemoveEmptyEntries);
}
