using System.Text;
using Skein.Training.Kernels.Activations;
using Skein.Training.Kernels.Products;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tests.Pretrained;
using Skein.Workloads.Transformers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Language;

[Trait("Kind", "Numeric")]
public sealed class GenerationBatchTests
{
    private const int Chunk = GenerationBatch.CpuChunkTokens;

    public static TheoryData<string> Models => [.. Fixtures.LanguageModels];

    [Theory]
    [MemberData(nameof(Models))]
    [Trait("Tier", "Full")]
    public void Texts_of_different_lengths_equal_those_of_a_model_without_a_cache(string name)
    {
        PretrainedModel pretrained = Fixtures.Open(name);
        using nn.Module<Tensor, Tensor> model = pretrained.LoadLanguageModel(WeightDtype.AsStored);
        // More than one batch holds, and with different ends, so that texts join while others run.
        GeneratedSequence[] texts =
        [
            .. Enumerable.Range(0, GenerationBatch.Capacity + 3).Select(text => new GeneratedSequence(
                CreatePrompt(1 + (2 * text)), new() { Temperature = 0, Tokens = 2 + (text % 4) }, pretrained.Tokenizer, stream: 0)),
        ];

        GenerationBatch.Complete(model, pretrained.Context, texts, afterStep: null, TestContext.Current.CancellationToken);

        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        foreach (GeneratedSequence text in texts)
        {
            List<int> expected = [.. text.Tokens.Take(text.PromptTokens)];
            while (expected.Count < text.MaxTokens) expected.Add((int)model.call(ToRow(expected))[0, -1].argmax().item<long>());
            Assert.Equal(expected, text.Tokens);
        }
    }

    [Theory]
    [MemberData(nameof(Models))]
    [InlineData("built-in")]
    [Trait("Tier", "Full")]
    public void A_text_has_the_same_logits_bit_for_bit_in_any_batch(string name)
    {
        using var scope = NewDisposeScope();
        // These widths fill no whole vector.
        using Gpt model = name == "built-in"
            ? new Gpt(GptConfiguration.Tiny(97, 64) with { Width = 20, Heads = 2, InnerWidth = 43, Activation = Activation.Silu })
            : (Gpt)Fixtures.Open(name).LoadLanguageModel(WeightDtype.AsStored);
        model.eval();
        int[] lengths = [9, 1, 4, 7, 2, 8, 3];

        Tensor together = ReadOneMore(lengths);

        Assert.All(lengths.Index(), text => Assert.True(together[text.Index].Equals(ReadOneMore([text.Item])[0])));

        Tensor ReadOneMore(int[] prompts)
        {
            KeyValueCache[] caches = Array.ConvertAll(prompts, static length => new KeyValueCache(length + 1));
            foreach ((int length, KeyValueCache cache) in prompts.Zip(caches)) model.Read(ToRow(CreatePrompt(length)), [cache]);
            Tensor logits = model.Read(ToRow(prompts).t(), caches);
            Array.ForEach(caches, static cache => cache.Dispose());
            return logits;
        }
    }

    [Theory]
    [MemberData(nameof(Models))]
    [Trait("Tier", "Full")]
    public void A_prompt_in_chunks_has_the_logits_of_one_pass(string name)
    {
        using var scope = NewDisposeScope();
        using var model = (Gpt)Fixtures.Open(name).CreateLanguageModel();
        int[] prompt = CreatePrompt(40);
        using var cache = new KeyValueCache(prompt.Length);
        cache.StartPrompt(prompt.Length);
        Tensor whole = model.call(ToRow(prompt));

        foreach (int[] chunk in prompt.Chunk(13))
        {
            Tensor logits = model.Read(ToRow(chunk), [cache]);
            Fixtures.AssertClose(whole.select(1, cache.Length - 1), logits);
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void A_short_prompt_is_answered_while_long_ones_are_read()
    {
        const int Context = 4 * GenerationBatch.ChunkTokens;
        using var scope = NewDisposeScope();
        using var model = (Gpt)Fixtures.Open("mistral").CreateLanguageModel();
        using var batch = new GenerationBatch(model, Context);
        // The short text outgrows the first allocation of its cache.
        GeneratedSequence[] texts = [Start(Context - 9, tokens: 4), Start(Context - 70, tokens: 4), Start(3, tokens: 270)];
        Array.ForEach(texts, batch.Add);

        for (int step = 0; step < 5; step++) batch.Step(GenerationBatch.ChunkTokens, TestContext.Current.CancellationToken);
        Assert.Equal([0, 0, 5], texts.Select(static text => text.NewTokens));

        while (!batch.IsEmpty) batch.Step(GenerationBatch.ChunkTokens, TestContext.Current.CancellationToken);
        foreach (GeneratedSequence text in texts)
        {
            Tensor logits = model.call(ToRow(text.Tokens))[0].narrow(0, text.PromptTokens - 1, text.NewTokens);
            Tensor chosen = logits.gather(1, ToRow(text.Tokens.Skip(text.PromptTokens)).t());
            Fixtures.AssertClose(logits.amax([1], keepdim: true), chosen);
        }

        static GeneratedSequence Start(int length, int tokens) =>
            new(CreatePrompt(length), new() { Temperature = 0, Tokens = tokens }, TextTokenizer.Create("bytes"), stream: 0);
    }

    [Theory]
    [MemberData(nameof(Models))]
    [Trait("Tier", "Full")]
    public void A_copied_prefix_gives_the_logits_of_a_new_batch_bit_for_bit(string name)
    {
        using var scope = NewDisposeScope();
        using var model = (Gpt)Fixtures.Open(name).CreateLanguageModel();
        // Learned positions end at the fixture's context.
        if (model.modules().OfType<Embedding>().Count() > 1) return;
        int[] prompt = CreatePrompt((2 * Chunk) + 9);
        using var batch = new GenerationBatch(model, 4 * Chunk);
        Answer(model, batch, prompt[..(Chunk + 70)]);

        (long read, float[] logits) = Answer(model, batch, prompt);

        using var empty = new GenerationBatch(model, 4 * Chunk);
        Assert.Equal(Chunk + 9, read);
        Assert.Equal(Answer(model, empty, prompt).Logits, logits);
    }

    [Theory]
    [InlineData(Chunk + 5, Chunk)]
    [InlineData(Chunk + 6, 0)]
    public void A_prefix_is_not_shared_across_the_switch_of_LongRoPE(int length, int expected)
    {
        var prefixes = new PrefixCache(Chunk, shortContext: Chunk + 5, maxBytes: 0);
        using KeyValueCache first = new(2 * Chunk), second = new(2 * Chunk);
        prefixes.Start(first, new int[Chunk]);
        first.Advance(Chunk);
        prefixes.Start(second, new int[length]);

        prefixes.CatchUp(second);

        Assert.Equal(expected, second.Length);
    }

    [Fact]
    public void Texts_of_one_batch_read_their_common_chunks_once()
    {
        using var scope = NewDisposeScope();
        using Gpt model = CreateSmallModel();
        int[] common = CreatePrompt(2 * Chunk);
        int[][] prompts = [[.. common, 1, 2], [.. common, 3], common, [.. common[..^1], 1, 1]];
        using var batch = new GenerationBatch(model, 4 * Chunk, retainedBytes: 0);

        // The last two texts read their second chunk themselves: one for its logits, and one because it differs.
        Assert.Equal((2 * Chunk) + 2 + Chunk + 1 + Chunk + 1, Answer(model, batch, prompts).Read);
    }

    [Fact]
    public void Finished_texts_stay_within_their_budget_and_a_later_turn_replaces_the_earlier()
    {
        using var scope = NewDisposeScope();
        using Gpt model = CreateSmallModel();
        // Two and a half caches: keys and values of 2 layers, 16 floats wide.
        using var batch = new GenerationBatch(model, 4 * Chunk, retainedBytes: 5 * (Chunk + 5) * 2 * 2 * 16 * sizeof(float) / 2);
        int[] rest = CreatePrompt(Chunk);

        long[] read = [.. ((int[])[1, 2, 2, 2, 1, 3, 1, 2]).Select(first => Answer(model, batch, [[first, .. rest]]).Read)];

        Assert.Equal([Chunk + 1, Chunk + 1, 1, 1, 1, Chunk + 1, 1, Chunk + 1], read);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void Row_products_equal_a_product_in_double_precision(bool isBFloat16)
    {
        using var scope = NewDisposeScope();
        using var generator = new Generator(1);
        foreach ((int rows, int width, int outputs) in ((int, int, int)[])[(1, 1, 1), (2, 7, 4), (5, 35, 3), (7, 64, 8), (16, 200, 170)])
        {
            Tensor input = randn([rows, width], generator: generator);
            Tensor weight = randn([outputs, width], generator: generator).to(isBFloat16 ? bfloat16 : float32);
            Fixtures.AssertClose(input.to(float64).mm(weight.to(float64).t()), RowProducts.Multiply(input, weight));
        }
    }

    [Fact]
    public void A_piece_never_ends_inside_a_character()
    {
        byte[] bytes = Encoding.UTF8.GetBytes("a😀é東");
        var text = new GeneratedSequence([65], new() { Temperature = 0, Tokens = bytes.Length }, TextTokenizer.Create("bytes"), stream: 0);
        List<string> pieces = [];
        foreach (byte next in bytes)
        {
            float[] logits = new float[256];
            logits[next] = 1;
            text.Append(logits);
            pieces.Add(text.TakePiece());
        }

        Assert.Equal(["a", "", "", "", "😀", "", "é", "", "", "東"], pieces);
    }

    [Theory]
    [InlineData("a|<|/|s|>|b", "a||||", true)]
    [InlineData("a<|/|b|c", "a||</b|c", false)]
    [InlineData("a<|</|s>", "a|<|", true)]
    [InlineData("a|END b</s>", "a|", true)]
    [InlineData("a|EN", "a|EN", false)]
    public void No_part_of_a_stop_sequence_is_passed_on(string pieces, string expected, bool isFound)
    {
        var stops = new StopSequences(["</s>", "END"]);
        string[] all = pieces.Split('|');
        List<string> passed = [];
        for (int at = 0; at < all.Length && !stops.IsFound; at++) passed.Add(stops.Filter(all[at], isLast: at == all.Length - 1));

        Assert.Equal((expected, isFound), (string.Join('|', passed), stops.IsFound));
    }

    [Fact]
    public void A_cancelled_generation_stops_before_its_next_token()
    {
        using var model = new Gpt(GptConfiguration.Tiny(128, 8));
        using var cancellation = new CancellationTokenSource();
        List<string> pieces = [];
        var generator = new TextGenerator(model, TextTokenizer.Create("bytes"), 8)
        {
            CancellationToken = cancellation.Token,
            TextGenerated = piece =>
            {
                pieces.Add(piece);
                cancellation.Cancel();
            },
        };

        Assert.Throws<OperationCanceledException>(() => generator.Generate("a", new()));
        Assert.Single(pieces);
    }

    private static Gpt CreateSmallModel()
    {
        var model = new Gpt(GptConfiguration.Tiny(97, 4 * Chunk) with { Layers = 2, Width = 16, Heads = 2 });
        model.eval();
        return model;
    }

    // Generates three tokens for each prompt. Returns the number of the prompts' tokens that the model has read, and its last logits.
    private static (long Read, float[] Logits) Answer(Gpt model, GenerationBatch batch, params int[][] prompts)
    {
        const int Tokens = 3;
        long read = -(Tokens - 1) * prompts.Length;
        float[] logits = [];
        var counting = model.modules().OfType<Embedding>().First().register_forward_hook((_, input, output) =>
        {
            read += input.numel();
            return output;
        });
        var recording = model.Layers[model.Layers.Count - 1].register_forward_hook((_, _, output) =>
        {
            logits = [.. output.data<float>()];
            return output;
        });
        var options = new GenerationOptions { Temperature = 0, Tokens = Tokens };
        foreach (int[] prompt in prompts) batch.Add(new(prompt, options, TextTokenizer.Create("bytes"), stream: 0));
        while (!batch.IsEmpty) batch.Step(int.MaxValue, TestContext.Current.CancellationToken);
        counting.remove();
        recording.remove();
        return (read, logits);
    }

    private static int[] CreatePrompt(int length) => [.. Enumerable.Range(0, length).Select(at => 3 + (((7 * at) + length) % 90))];

    private static Tensor ToRow(IEnumerable<int> tokens) => tensor(tokens.Select(static token => (long)token).ToArray()).unsqueeze(0);
}
