using System.Runtime.InteropServices;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Data.Images;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Workloads.Images;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tests.Pretrained;
using Skein.Workloads.Trained.Language;
using Skein.Workloads.Transformers;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests;

/// <summary>Generation and the augmentation of images on a simulated GPU.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class GpuInferenceTests
{
    // The positions of the counters in simulated-gpu.cpp.
    private const int Waits = 0, Launches = 1, BytesInUse = 2;

    private readonly Device gpu = new(DeviceType.CUDA, 0);

    public GpuInferenceTests() =>
        Assert.SkipWhen(NativeLibTorch.FindExport(new("simulatedCount")) == 0, "./test gpu runs this class on simulated GPUs");

    public static TheoryData<string> Models => [.. Fixtures.LanguageModels];

    [Theory]
    [MemberData(nameof(Models))]
    public void Texts_that_join_and_leave_a_batch_are_those_of_the_cpu(string name)
    {
        PretrainedModel pretrained = Fixtures.Open(name);

        Assert.Equal(Generate(CPU), Generate(gpu));

        int[][] Generate(Device device)
        {
            using nn.Module<Tensor, Tensor> model = pretrained.CreateLanguageModel().to(device);
            // Pairs of prompts have one length. The longer texts outgrow the context, and start again.
            GeneratedSequence[] texts =
            [
                .. Enumerable.Range(0, GenerationBatch.Capacity + 3).Select(text => new GeneratedSequence(
                    CreatePrompt(1 + (text / 2 * 4), text), new() { Temperature = 0, Tokens = 3 + (text % 5) }, pretrained.Tokenizer, 0)),
            ];
            GenerationBatch.Complete(model, context: 40, texts, afterStep: null, TestContext.Current.CancellationToken);
            return Array.ConvertAll(texts, static text => text.Tokens.ToArray());
        }
    }

    [Theory]
    [InlineData("mistral")]
    [InlineData("gemma3")]
    public void A_growing_stack_has_the_logits_of_whole_passes_in_launches_that_do_not_depend_on_its_texts(string name)
    {
        const int Edge = CacheStack.Granularity;
        using var model = (Gpt)Fixtures.Open(name).CreateLanguageModel().to(gpu);

        Assert.Equal(Decode([Edge - 2, 5]), Decode([Edge + 60, Edge + 40, Edge + 50, Edge + 45]));

        // Returns the launches and waits of the last token.
        (long, long) Decode(int[] lengths)
        {
            const int Tokens = 4;
            using var scope = NewDisposeScope();
            using var noGradient = no_grad();
            Tensor[] texts = [.. lengths.Select(length => tensor(CreatePrompt(length + Tokens, 0)).to(int64, gpu).unsqueeze(0))];
            Tensor[] expected = Array.ConvertAll(texts, text => model.call(text)[0].narrow(0, -Tokens, Tokens).cpu());
            KeyValueCache[] caches = Array.ConvertAll(lengths, static length => new KeyValueCache(length + Tokens));
            foreach ((Tensor text, KeyValueCache cache) in texts.Zip(caches)) model.Read(text.narrow(1, 0, text.size(1) - Tokens), [cache]);
            (long, long) counts = default;
            for (int token = 0; token < Tokens; token++)
            {
                Tensor input = cat(Array.ConvertAll(texts, text => text.narrow(1, token - Tokens, 1)));
                (long launches, long waits) = (Count(Launches), Count(Waits));
                Tensor logits = model.Read(input, caches);
                counts = (Count(Launches) - launches, Count(Waits) - waits);
                Fixtures.AssertClose(stack(expected.Select(all => all[token])), logits.cpu());
            }

            Array.ForEach(caches, static cache => cache.Dispose());
            return counts;
        }
    }

    [Fact]
    public void Finished_texts_keep_only_their_own_memory_and_one_long_text_pads_no_others()
    {
        const int Long = 3000;
        PretrainedModel pretrained = Fixtures.Open("mistral");
        using nn.Module<Tensor, Tensor> model = pretrained.CreateLanguageModel().to(gpu);
        // The model allocates its rotary table.
        Measure([Long]);
        long before = Count(BytesInUse);

        (long peakAlone, _) = Measure([Long]);
        (long peak, _) = Measure([Long, .. Enumerable.Repeat(4, GenerationBatch.Capacity - 1)]);
        (_, long retainedAlone) = Measure([600]);
        (_, long retained) = Measure([600, 4, 5, 6]);

        Assert.InRange(peak, peakAlone, 6 * peakAlone);
        Assert.Equal(retainedAlone, retained);
        Assert.Equal(before, Count(BytesInUse));

        (long Peak, long Retained) Measure(int[] lengths)
        {
            long start = Count(BytesInUse), most = 0;
            using var batch = new GenerationBatch(model, context: 2 * Long);
            foreach (int length in lengths)
            {
                batch.Add(new(CreatePrompt(length, 0), new() { Temperature = 0, Tokens = 16 }, pretrained.Tokenizer, 0));
            }

            while (!batch.IsEmpty)
            {
                batch.Step(int.MaxValue, TestContext.Current.CancellationToken);
                most = Math.Max(most, Count(BytesInUse) - start);
            }

            return (most, Count(BytesInUse) - start);
        }
    }

    [Theory]
    [InlineData("llama3", null, ScalarType.BFloat16)]
    [InlineData("llama3", WeightDtype.AsStored, ScalarType.Float32)]
    [InlineData("qwen2", null, ScalarType.Float32)]
    [InlineData("qwen2", WeightDtype.BFloat16, ScalarType.BFloat16)]
    public void A_stored_model_computes_in_the_precision_that_is_named(string name, WeightDtype? asked, ScalarType expected)
    {
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        var folder = LanguageModelFolder.Open(Fixtures.PathOf(name));
        using nn.Module<Tensor, Tensor> onCpu = folder.Load(CPU), onGpu = folder.Load(gpu, asked);
        Tensor tokens = arange(3, 12).unsqueeze(0);

        Assert.Equal((float32, expected), (onCpu.call(tokens).dtype, onGpu.call(tokens.to(gpu)).dtype));
    }

    [Theory]
    [InlineData("bf16-mixed", "qwen2", WeightDtype.BFloat16)]
    [InlineData("fp32", "llama3", WeightDtype.AsStored)]
    public void The_precision_of_a_run_comes_before_the_dtype_of_its_files(string precision, string name, WeightDtype expected)
    {
        using var run = new TemporaryDirectory("skein-precision-");
        File.WriteAllText(run.PathOf(RunFiles.Metrics), "");
        File.WriteAllText(run.PathOf(RunFiles.Configuration), $$"""{"precision": "{{precision}}"}""");

        Assert.Equal(expected, InferenceDtype.Choose(run.FullPath, Fixtures.Open(name), gpu));
        Assert.Equal(expected, InferenceDtype.Choose(run.PathOf(ModelFolder.Name), Fixtures.Open(name), gpu));
    }

    [Theory]
    [InlineData(1, false)]
    [InlineData(3, true)]
    public void Augmented_images_have_the_pixels_of_the_cpu_without_a_wait(int channels, bool flips)
    {
        using var scope = NewDisposeScope();
        var shape = new ImageShape(24, 37, channels);
        using var rows = new InMemoryDataset(randint(256, [40, shape.Height, shape.Width, channels], uint8), arange(40));
        var scaling = new ImagePreprocessing(shape, [.. Enumerable.Repeat(0.5, channels)], [.. Enumerable.Repeat(0.25, channels)]);
        var images = new StoredImages(rows, scaling) { Augmentation = flips ? ImageAugmentation.Flip : ImageAugmentation.Shift };
        long[] samples = [.. Enumerable.Range(5, 32).Select(static sample => (long)sample)];
        long launches = Count(Launches);
        Tensor plain = images.Gather(samples, gpu).Features;
        (long withoutMoves, long waits) = (Count(Launches) - launches, Count(Waits));

        Tensor actual = images.ForEpoch(seed: 1, epoch: 2).Gather(samples, gpu).Features;

        Assert.Equal((waits, launches + (2 * withoutMoves) + 2), (Count(Waits), Count(Launches)));
        Tensor expected = images.ForEpoch(seed: 1, epoch: 2).Gather(samples, CPU).Features;
        Assert.True(expected.Equals(actual.cpu()));
        Assert.False(expected.Equals(plain.cpu()));
        Assert.Equal(expected.stride(), actual.stride());
    }

    private static int[] CreatePrompt(int length, int text) =>
        [.. Enumerable.Range(0, length).Select(at => 3 + (((7 * at) + length + text) % 90))];

    private static long Count(int counter) =>
        Marshal.GetDelegateForFunctionPointer<ReadCounter>(NativeLibTorch.FindExport(new("simulatedCount")))(0, counter);

    private delegate long ReadCounter(int device, int counter);
}
