using Onnx;
using Skein.Export.Options;
using Skein.Training;
using Skein.Workloads;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Modules;

[Trait("Platform", "x64")]
[Trait("Kind", "Native")]
public sealed class ExporterTests : ExportTest
{
    [Theory]
    [InlineData("mlp")]
    [InlineData("cnn")]
    [Trait("Tier", "Full")]
    public void Initializers_are_the_modules_parameters(string name)
    {
        using var scope = NewDisposeScope();
        Workload fashion = Workload.Find("fashion-mnist")!;
        using nn.Module<Tensor, Tensor> module = fashion.CreateModel(name, 1);

        OnnxExportResult result = OnnxExporter.Export(module, OnnxPath, Noise([1, .. fashion.SampleShape]));

        Assert.Equal([-1, .. fashion.SampleShape], result.Inputs.Single().Shape);
        Assert.Equal(new FileInfo(OnnxPath).Length, result.Bytes);
        ModelProto model = ModelProto.Parser.ParseFrom(File.ReadAllBytes(OnnxPath));
        Assert.Equal(module.named_parameters().Select(one => one.name).Order(), model.Graph.Initializer.Select(one => one.Name).Order());
        Tensor input = Noise([17, .. fashion.SampleShape]);
        AssertComputes([input], module.call(input));
    }

    [Theory]
    [InlineData(new long[] { 0 })]
    [InlineData(new long[] { 0, 2, 7 })]
    [Trait("Tier", "Full")]
    public void An_EmbeddingBag_classifier_takes_any_number_of_texts_and_words(long[] offsets)
    {
        using var scope = NewDisposeScope();
        using var module = new BagClassifier();

        OnnxExportResult result = OnnxExporter.Export(module, OnnxPath, [arange(12) * 7 % 30, tensor(offsets)]);

        Assert.Equal([[-1], [-1]], result.Inputs.Select(input => input.Shape));
        Tensor[] inputs = [arange(25), tensor((long[])[0, 1, 9, 9, 20])];
        AssertComputes(inputs, module.call(inputs[0], inputs[1]));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Two_bags_have_offsets_into_their_own_words()
    {
        using var scope = NewDisposeScope();
        using var module = new TwoBags();
        Tensor[] examples = [arange(12) * 7 % 30, tensor((long[])[0, 2, 7]), arange(5) * 3, tensor((long[])[0, 1, 4])];

        OnnxExportResult result = OnnxExporter.Export(module, OnnxPath, examples);

        Assert.Equal([[-1], [-1], [-1], [-1]], result.Inputs.Select(input => input.Shape));
        Tensor[] inputs = [arange(4), tensor((long[])[0, 3]), arange(25), tensor((long[])[0, 20])];
        AssertComputes(inputs, module.call(inputs[0], inputs[1], inputs[2], inputs[3]));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Ascending_identifiers_are_not_taken_for_offsets()
    {
        using var scope = NewDisposeScope();
        using var module = new Recommender();

        OnnxExportResult result = OnnxExporter.Export(module, OnnxPath, [arange(3), arange(3)]);

        Assert.Equal([[-1], [-1]], result.Inputs.Select(input => input.Shape));
        Tensor[] inputs = [arange(10) % 3, arange(10) * 2 % 3];
        AssertComputes(inputs, module.call(inputs[0], inputs[1]));
    }

    [Fact]
    public void A_table_on_parameter_servers_is_refused_with_the_remedy()
    {
        using var scope = NewDisposeScope();
        using var module = nn.Sequential(("users", new RemoteEmbedding(new("users", 4, 2, 0))), ("head", nn.Linear(2, 1)));

        var error = Assert.Throws<ExportException>(() => OnnxExporter.Export(module, OnnxPath, [arange(3)]));

        Assert.Matches("'users.weight'.*FullState.*LocalEmbedding", error.Message);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Several_inputs_and_outputs_find_their_shared_axes()
    {
        using var scope = NewDisposeScope();
        using var module = new Tagger();
        Tensor[] Inputs(long batch, long length) =>
            [(Noise(batch, length).abs() * 3).to(int64), arange(length).lt(length - 1).expand(batch, length).clone(), Noise(batch, 4)];

        OnnxExportResult result = OnnxExporter.Export(module, OnnxPath, Inputs(1, 6));

        Assert.Equal([[-1, -1], [-1, -1], [-1, 4]], result.Inputs.Select(input => input.Shape));
        Tensor[] inputs = Inputs(13, 21);
        (Tensor tags, Tensor pooled) = module.call(inputs[0], inputs[1], inputs[2]);
        AssertComputes(inputs, tags, pooled);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Library_modules_export_with_their_optional_arguments()
    {
        using var scope = NewDisposeScope();
        using LSTM lstm = nn.LSTM(4, 3);
        using MultiheadAttention attention = nn.MultiheadAttention(4, 2);
        using TransformerEncoder encoder = nn.TransformerEncoder(nn.TransformerEncoderLayer(4, 2, 8, dropout: 0), 1);
        (Tensor x, Tensor memory) = (Noise(9, 13, 4), Noise(17, 13, 4));

        OnnxExporter.Export(lstm, OnnxPath, zeros(5, 1, 4));
        (Tensor y, Tensor h, Tensor c) = lstm.call(x);
        AssertComputes([x], y, h, c);

        OnnxExporter.Export(attention, OnnxPath, zeros(5, 2, 4), zeros(5, 2, 4), zeros(5, 2, 4));
        (y, Tensor weights) = attention.call(x, memory, memory.cos());
        AssertComputes([x, memory, memory.cos()], y, weights);

        OnnxExporter.Export(encoder, OnnxPath, Noise(5, 2, 4));
        AssertComputes([x], encoder.call(x, null, null));
    }

    [Fact]
    public void Module_is_left_as_it_was()
    {
        using var scope = NewDisposeScope();
        (BatchNorm1d frozen, BatchNorm1d norm, Linear linear) = (nn.BatchNorm1d(4), nn.BatchNorm1d(4), nn.Linear(4, 4));
        using Sequential module = nn.Sequential(linear, frozen, norm, nn.Dropout());
        frozen.eval();
        module.call(Noise(5, 4)).square().sum().backward();
        Tensor pending = module.call(Noise(5, 4)).sum(), gradient = linear.weight!.grad!.clone(), mean = norm.running_mean!.clone();

        OnnxExporter.Export(module, OnnxPath, Noise(2, 4));

        Assert.Equal((true, false, true), (module.training, frozen.training, norm.training));
        Assert.Equal(gradient, linear.weight.grad);
        Assert.Equal(mean, norm.running_mean);
        pending.backward();
    }

    [Fact]
    public void Sizes_that_matmul_refuses_do_not_abort_the_process()
    {
        using var scope = NewDisposeScope();
        Tensor weight = Noise(4, 3);
        using var module = new Lambda(x => x.matmul(weight));

        Assert.Equal([-1, 4], OnnxExporter.Export(module, OnnxPath, Noise(2, 4)).Inputs[0].Shape);
        Assert.Contains("[2, 5]", Refused(module, ExportFailure.InvalidModel, Noise(2, 5)));

        weight.requires_grad = true;
        Assert.Contains("RegisterComponents", Refused(module, ExportFailure.Unsupported, Noise(2, 4)));
    }

    [Theory]
    [InlineData("branch")]
    [InlineData("branch that no input takes")]
    [InlineData("branch on a used value")]
    [InlineData("array")]
    [InlineData("number")]
    [InlineData("thread")]
    public void Values_that_pass_through_managed_code_are_refused(string kind)
    {
        using var scope = NewDisposeScope();
        using var module = new Lambda(x => kind switch
        {
            "branch" => x.sum().item<float>() > 0 ? x.relu() : x.tanh(),
            "branch that no input takes" => x.max().item<float>() > 1e30 ? x.relu() : x.tanh(),
            "branch on a used value" => x.max() is var top && top.item<float>() > 100 ? x / top : x + top,
            "array" => x + tensor(x.data<float>().ToArray(), x.shape),
            "number" => x * x.data<float>()[0],
            _ => x + OnAnotherThread(x),
        });

        Refused(module, ExportFailure.DataDependent, Noise(3, 4));

        static Tensor OnAnotherThread(Tensor x)
        {
            Tensor result = x;
            var thread = new Thread(() => result = x.cos());
            thread.Start();
            thread.Join();
            return result;
        }
    }

    [Theory]
    [InlineData("loop")]
    [InlineData("growing table")]
    [InlineData("managed table")]
    public void Length_that_the_graph_cannot_follow_is_fixed_or_refused(string kind)
    {
        using var scope = NewDisposeScope();
        Tensor table = zeros(0);
        using var module = new Lambda(x => kind switch
        {
            "loop" => x.unbind(1).Aggregate((sum, step) => sum.tanh() + step),
            "growing table" => x + Grown(x.shape[1]).narrow(0, 0, x.shape[1]),
            _ => x + tensor(Enumerable.Range(0, (int)x.shape[1]).ToArray()),
        });

        Refused(module, ExportFailure.SizeDependent, Noise(2, 6), new() { DynamicAxes = [new(0, 0, "batch"), new(0, 1, "length")] });
        table = zeros(0);
        OnnxExportResult result = OnnxExporter.Export(module, OnnxPath, Noise(2, 6));

        Assert.Equal([-1, 6], result.Inputs[0].Shape);
        Assert.Contains("axis 1", Assert.Single(result.Notices));
        AssertComputes([Noise(13, 6)], module.call(Noise(13, 6)));

        Tensor Grown(long length) =>
            table.shape[0] >= length ? table : table = arange(2 * length).sin().MoveToOtherDisposeScope(scope);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Export_fails_beyond_the_end_of_a_cached_table()
    {
        using var scope = NewDisposeScope();
        Tensor table = Noise(100);
        using var module = new Lambda(x => x + table[..(int)x.shape[1]].sum());

        Assert.Contains("100", Assert.Single(OnnxExporter.Export(module, OnnxPath, Noise(2, 6)).Notices));

        AssertComputes([Noise(2, 100)], module.call(Noise(2, 100)));
        Assert.Throws<InvalidDataException>(() => AssertComputes([Noise(2, 101)]));
    }

    [Fact]
    public void Unsupported_operator_is_named_with_its_module()
    {
        using var scope = NewDisposeScope();
        using Sequential module = nn.Sequential(("first", nn.ReLU()), ("head", nn.Sequential(("gamma", new Lambda(x => x.lgamma())))));

        Assert.Contains("aten::lgamma in head.gamma (Lambda)", Refused(module, ExportFailure.Unsupported, Noise(2, 4)));
    }

    [Fact]
    public void State_randomness_and_NaN_weights_are_refused()
    {
        using var scope = NewDisposeScope();
        BatchNorm1d norm = nn.BatchNorm1d(4);
        using var counting = new Lambda(x => x + norm.running_mean!.add_(1), norm);
        using var random = new Lambda(x => nn.functional.dropout(x, 0.5, training: true));
        using Linear diverged = nn.Linear(4, 2);
        nn.init.constant_(diverged.bias!, float.NaN);

        Assert.Contains("part0.running_mean", Refused(counting, ExportFailure.Unsupported, Noise(2, 4)));
        Assert.Equal(zeros(4), norm.running_mean);
        Assert.Contains("dropout", Refused(random, ExportFailure.Unsupported, Noise(2, 4)));
        Assert.Contains("'bias'", Refused(diverged, ExportFailure.InvalidModel, Noise(2, 4)));
    }

    [Fact]
    public async Task Sharded_weights_are_refused_with_the_remedy()
    {
        await using Collectives.ProcessGroup group = (await Collectives.ProcessGroup.CreateInProcessAsync(1))[0];
        using var scope = NewDisposeScope();
        using Linear module = nn.Linear(4, 2);
        using var strategy = new ShardedDataParallel(group);
        strategy.Attach(module);

        Assert.Matches("'weight'.*FullState", Refused(module, ExportFailure.Unsupported, Noise(2, 4)));
    }

    [Fact]
    public void Export_that_differs_is_refused()
    {
        using var scope = NewDisposeScope();
        // A write through the tensor's memory is invisible to the tracer.
        using var module = new Lambda(x =>
        {
            Tensor y = x.tanh();
            System.Runtime.InteropServices.MemoryMarshal.Cast<byte, float>(y.bytes)[0] += 3e-4f;
            return y;
        });

        Refused(module, ExportFailure.Mismatch, Noise(2, 4));
    }

    private string Refused(nn.Module module, ExportFailure failure, Tensor example, OnnxExportOptions? options = null)
    {
        File.WriteAllText(OnnxPath, "earlier");
        ExportException error = Assert.Throws<ExportException>(() => OnnxExporter.Export(module, OnnxPath, [example], options ?? new()));
        Assert.True(failure == error.Failure, $"{error.Failure}: {error.Message}");
        Assert.Equal("earlier", File.ReadAllText(Assert.Single(Directory.GetFiles(Folder))));
        return error.Message;
    }

    private sealed class BagClassifier : nn.Module<Tensor, Tensor, Tensor>
    {
        private readonly EmbeddingBag words = nn.EmbeddingBag(30, 8);
        private readonly Linear head = nn.Linear(8, 4);

        public BagClassifier()
            : base(nameof(BagClassifier)) => RegisterComponents();

        public override Tensor forward(Tensor text, Tensor offsets) => head.call(words.call(text, offsets));
    }

    private sealed class TwoBags : nn.Module<Tensor, Tensor, Tensor, Tensor, Tensor>
    {
        private readonly BagClassifier title = new(), body = new();

        public TwoBags()
            : base(nameof(TwoBags)) => RegisterComponents();

        public override Tensor forward(Tensor titles, Tensor titleOffsets, Tensor bodies, Tensor bodyOffsets) =>
            title.call(titles, titleOffsets) + body.call(bodies, bodyOffsets);
    }

    private sealed class Recommender : nn.Module<Tensor, Tensor, Tensor>
    {
        private readonly Embedding users = nn.Embedding(3, 4), items = nn.Embedding(3, 4);

        public Recommender()
            : base(nameof(Recommender)) => RegisterComponents();

        public override Tensor forward(Tensor user, Tensor item) => (users.call(user) * items.call(item)).sum(1);
    }

    private sealed class Tagger : nn.Module<Tensor, Tensor, Tensor, (Tensor Tags, Tensor Pooled)>
    {
        private readonly Embedding words = nn.Embedding(50, 4);
        private readonly Linear head = nn.Linear(4, 3);

        public Tagger() : base(nameof(Tagger)) => RegisterComponents();

        public override (Tensor Tags, Tensor Pooled) forward(Tensor tokens, Tensor mask, Tensor context)
        {
            Tensor x = words.call(tokens) + context.unsqueeze(1);
            Tensor weights = x.matmul(x.transpose(1, 2)).masked_fill(mask.logical_not().unsqueeze(1), -1e9).softmax(-1);
            return (head.call(weights.matmul(x)), (x * mask.unsqueeze(2)).sum(1));
        }
    }
}
