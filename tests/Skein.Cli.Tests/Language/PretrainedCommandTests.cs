using System.Text.Json;
using Skein.Export;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Workloads.Pretrained;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary><c>skein generate</c>, <c>export</c> and <c>checkpoint</c> on Hugging Face folders, in this process.</summary>
public sealed class PretrainedCommandTests : IDisposable
{
    private readonly string scratch = Directory.CreateTempSubdirectory("skein-pretrained-").FullName;

    public void Dispose() => Directory.Delete(scratch, recursive: true);

    [Fact]
    public async Task Generate_gives_the_greedy_text_of_transformers()
    {
        var expected = JsonElement.Parse(File.ReadAllText($"{Model("qwen2")}/expected.json"));
        string[] greedy = ["generate", Model("qwen2"), "--prompt", "the lazy dog", "--temperature", "0", "--tokens", "24"];

        string text = $"{(await JsonAsync(greedy)).GetProperty("text")}";

        Assert.Equal(expected.GetProperty("text").GetString(), "the lazy dog" + text);
        // This fixture's template adds nothing to a message.
        Assert.Equal(text, (await JsonAsync([.. greedy, "--chat"])).GetProperty("text").GetString());
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task Run_with_adapters_exports_for_transformers_and_peft()
    {
        (string data, string run, string output) = ($"{scratch}/pairs.jsonl", $"{scratch}/run", $"{scratch}/output");
        File.WriteAllLines(data, Enumerable.Repeat("""{"prompt": "the lazy", "completion": " dog jumps"}""", 18));
        await JsonAsync("train", data, "--model", Model("gpt2"), "--lora", "2", "--max-steps", "3", "--run-dir", run);

        await JsonAsync("export", run, "--format", "huggingface", "--output", output);
        Assert.Equal(File.ReadAllBytes($"{run}/model/model.safetensors"), File.ReadAllBytes($"{output}/model.safetensors"));
        Assert.Equal(await GenerateAsync(run), await GenerateAsync(output));

        await JsonAsync("export", run, "--format", "huggingface", "--dtype", "bf16", "--output", output);
        Assert.All(SafeTensors.List(output), static tensor => Assert.Equal(ScalarType.BFloat16, tensor.Type));

        await JsonAsync("export", run, "--format", "peft", "--output", output);
        var config = JsonElement.Parse(File.ReadAllText($"{output}/adapter_config.json"));
        Assert.Equal((2, Model("gpt2")), (config.GetProperty("r").GetInt32(), config.GetProperty("base_model_name_or_path").GetString()));
        await InProcess.RefusesAsync("…holds an adapter only…", "generate", output, "--prompt", "the");
        await InProcess.RefusesAsync("…pass the directory of the run that trained it…", "train", data, "--init-from", output);
        await InProcess.RefusesAsync("…not from an earlier export…", "export", run, "--format", "peft", "--output", run);

        static async Task<string?> GenerateAsync(string model) =>
            (await JsonAsync("generate", model, "--prompt", "the", "--tokens", "9")).GetProperty("text").GetString();
    }

    [Theory]
    [InlineData("…has no LoRA adapters…", "--format", "peft")]
    [InlineData("unknown format 'mlx'…", "--format", "mlx")]
    [InlineData("…ends in .gguf…", "--format", "gguf")]
    [InlineData("…exclude each other…", "--format", "gguf", "--dtype", "fp16", "--quantize", "int8")]
    [InlineData("…no --quantize int8-dynamic…", "--format", "gguf", "--quantize", "int8-dynamic")]
    [InlineData("--prune applies to ONNX…", "--format", "gguf", "--prune", "0.5")]
    [InlineData("--quantize applies to ONNX…", "--format", "huggingface", "--quantize", "int8")]
    [InlineData("--dtype needs --format huggingface…", "--dtype", "bf16")]
    public async Task Refused_export_writes_nothing(string message, params string[] options)
    {
        await InProcess.RefusesAsync(message, ["export", Model("llama2"), "--output", $"{scratch}/output", .. options]);

        Assert.Empty(Directory.GetFileSystemEntries(scratch));
    }

    [Theory]
    [InlineData(GgufDtype.Float32)]
    [InlineData(GgufDtype.BFloat16, "--dtype", "bf16")]
    [InlineData(GgufDtype.Int8, "--quantize", "int8")]
    public async Task Gguf_export_equals_that_of_the_library(GgufDtype dtype, params string[] options)
    {
        string expected = $"{scratch}/library.gguf", output = $"{scratch}/command.gguf";
        GgufExporter.Export(PretrainedModel.Open(Model("qwen3")), expected, dtype, TestContext.Current.CancellationToken);

        JsonElement result = await JsonAsync(["export", Model("qwen3"), "--format", "gguf", "--output", output, .. options]);

        Assert.Equal(File.ReadAllBytes(expected), File.ReadAllBytes(output));
        Assert.Equal(new FileInfo(output).Length, result.GetProperty("bytes").GetInt64());
    }

    [Fact]
    public Task Generate_refuses_an_encoder() => InProcess.RefusesAsync("…holds BERT…", "generate", Model("bert"), "--prompt", "the");

    [Fact]
    public async Task Checkpoint_commands_accept_a_sharded_save()
    {
        JsonElement inspected = await JsonAsync("checkpoint", "inspect", Model("llama3"));
        JsonElement verified = await JsonAsync("checkpoint", "verify", Model("llama3"));
        JsonElement imported = await JsonAsync("checkpoint", "convert", "--from", Model("llama3"), "--output", scratch);

        Assert.Equal((2, 20), (inspected.GetProperty("files").GetArrayLength(), inspected.GetProperty("tensors").GetArrayLength()));
        Assert.Equal((20, 20), (verified.GetProperty("tensors").GetInt32(), imported.GetProperty("tensors").GetArrayLength()));
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("mistral")]
    [InlineData("gpt2")]
    [Trait("Platform", "x64")]
    public void Language_model_traces_to_ONNX_for_any_length(string name)
    {
        using var model = PretrainedModel.Open(Model(name)).CreateLanguageModel();
        using Tensor tokens = arange(24).view(2, 12);

        // The exporter compares the file with the model at several sizes, and refuses a difference.
        OnnxExporter.Export(model, $"{scratch}/model.onnx", [tokens], new() { DynamicAxes = [new(0, 0, "n"), new(0, 1, "t", 64)] });

        Assert.True(File.Exists($"{scratch}/model.onnx"));
    }

    private static string Model(string name) => Repository.PathOf($"tests/Skein.Workloads.Tests/Pretrained/fixtures/{name}");

    private static async Task<JsonElement> JsonAsync(params string[] arguments)
    {
        (int code, string[] output, string[] errors) = await InProcess.RunAsync([.. arguments, "--json"]);
        Assert.True(code == 0, string.Join('\n', errors));
        return JsonElement.Parse(output[^1]);
    }
}
