using System.Text.Json;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Fine-tuning's options that save memory, its estimate, and the other encoder families.</summary>
public sealed class FineTuneMemoryTests : IDisposable
{
    private readonly JobFederation folder = new();

    public void Dispose() => folder.Dispose();

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Checkpointing_on_one_worker_leaves_the_trained_weights_unchanged()
    {
        string[] train = ["train", Texts(2, 20), "--model", Model("phi4"), "--lora", "2", "--lora-trainable", "embed_tokens", "--run-dir"];
        JsonElement plain = await JsonAsync([.. train, folder.PathOf("plain")]);
        JsonElement recomputed = await JsonAsync([.. train, folder.PathOf("recomputed"), "--activation-checkpointing"]);

        Assert.Equal(plain.GetProperty("parameter_checksum").GetString(), recomputed.GetProperty("parameter_checksum").GetString());
    }

    [Fact]
    public async Task A_job_that_cannot_fit_is_refused_with_the_options_that_make_it_fit()
    {
        string[] train =
            ["train", Texts(30, 20), "--model", Model("llama2"), "--batch-size", $"{1 << 26}", "--run-dir", folder.PathOf("run")];

        (int code, _, string[] errors) = await InProcess.RunAsync(train);

        Assert.Equal(2, code);
        MessageAssert.Names("needs about…pass --activation-checkpointing --gradient-accumulation", errors[^1]);
        Assert.False(Directory.Exists(folder.PathOf("run")));
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("distilbert")]
    [InlineData("xlm-roberta")]
    [Trait("Platform", "x64")]
    [Trait("Duration", "Long")]
    public async Task An_encoder_trains_and_its_export_ranks_the_texts_alike(string name)
    {
        (string data, string run, string onnx) = (folder.PathOf("texts.csv"), folder.PathOf("run"), folder.PathOf("model.onnx"));
        File.WriteAllLines(data, ["text,topic", .. Enumerable.Range(0, 24).Select(static row => $"{Words(1 + row)} {row},t{row % 2}")]);
        await JsonAsync("train", data, "--target", "topic", "--model", Model(name), "--lora", "2", "--max-steps", "2", "--run-dir", run);
        await JsonAsync("export", run, "--output", onnx);

        Assert.Equal(await AucAsync(run), await AucAsync(onnx), 0.01);

        async Task<double> AucAsync(string model) =>
            (await JsonAsync("evaluate", model, data)).GetProperty("metrics").GetProperty("auc").GetDouble();
    }

    private static string Model(string name) => Repository.PathOf($"tests/Skein.Workloads.Tests/Pretrained/fixtures/{name}");

    private static string Words(int count) => string.Join(' ', Enumerable.Repeat("the", count));

    private static async Task<JsonElement> JsonAsync(params string[] arguments)
    {
        (int code, string[] output, string[] errors) = await InProcess.RunAsync([.. arguments, "--json"]);
        Assert.True(code == 0, string.Join('\n', errors));
        return JsonElement.Parse(output[^1]);
    }

    private string Texts(int words, int rows)
    {
        File.WriteAllLines(folder.PathOf("a.jsonl"), Enumerable.Range(0, rows).Select(row => $$"""{"text": "{{Words(words + row)}}"}"""));
        return folder.PathOf("a.jsonl");
    }
}
