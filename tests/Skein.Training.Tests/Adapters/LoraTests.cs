using Skein.Training.Adapters;
using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

public sealed class LoraTests
{
    private static readonly LoraOptions Small = new() { Rank = 2, Alpha = 6 };

    [Fact]
    public void An_adapter_adds_its_scaled_product_and_only_it_gets_gradients()
    {
        using var scope = NewDisposeScope();
        using Linear layer = nn.Linear(2, 2);
        Lora.Apply(layer, new LoraOptions { Rank = 1, Alpha = 3 });
        LoraAdapter adapter = Lora.Adapters(layer).Single().Adapter;
        using (no_grad())
        {
            layer.weight.copy_(eye(2));
            layer.bias!.fill_(1);
            adapter.A.copy_(tensor([1f, 2], [1, 2]));
            adapter.B.copy_(tensor([10f, 20], [2, 1]));
        }

        Tensor output = layer.call(tensor([1f, 1], [1, 2]));
        output.sum().backward();
        Assert.Equal([92f, 182], output.data<float>().ToArray());
        Assert.Equal([[], [], [90f, 90], [9f, 9]], Models.Gradients(layer));
    }

    [Fact]
    public void Adapters_start_as_the_identity_and_depend_only_on_the_seed()
    {
        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = Models.Mlp(), same = Models.Mlp(), other = Models.Mlp();
        Tensor before = model.call(ones(3, 20));
        Lora.Apply(model, Small);
        Lora.Apply(same, Small);
        Lora.Apply(other, Small with { Seed = 1 });
        Assert.True(before.equal(model.call(ones(3, 20))).all().item<bool>());
        Assert.Equal(Models.Parameters(model), Models.Parameters(same));
        Assert.NotEqual(Models.Parameters(model), Models.Parameters(other));
        Assert.Equal(["0", "2", "4"], Lora.Adapters(model).Select(static entry => entry.Layer));
        Assert.Equal([2L, 20, 32, 2], [.. Lora.Adapters(model)[0].Adapter.A.shape, .. Lora.Adapters(model)[0].Adapter.B.shape]);
    }

    [Fact]
    public void Patterns_match_whole_name_components()
    {
        using var model = nn.Sequential(
            ("block", nn.Sequential(("query", nn.Linear(2, 2)), ("subquery", nn.Linear(2, 2)), ("up1", nn.Linear(2, 2)))),
            ("head", nn.Linear(2, 2)));
        Lora.Apply(model, Small with { Targets = ["query", "up*"], Trainable = ["head"] });
        Assert.Equal(
            ["block.query.lora.A", "block.query.lora.B", "block.up1.lora.A", "block.up1.lora.B", "head.weight", "head.bias"],
            Lora.AdapterState(model).Select(static entry => entry.Name));
    }

    [Theory]
    [InlineData("missing", "'missing'")]
    [InlineData("attention", nameof(MultiheadAttention))]
    [InlineData("head", "tied")]
    public void A_target_that_cannot_be_adapted_is_refused_before_anything_changes(string target, string named)
    {
        using var model = new Custom(static (_, input) => input);
        var error = Assert.Throws<ArgumentException>(() => Lora.Apply(model, Small with { Targets = ["first", target] }));
        Assert.Contains(named, error.Message, StringComparison.Ordinal);
        Assert.False(Lora.IsApplied(model));
        Assert.All(model.parameters(), static parameter => Assert.True(parameter.requires_grad));
    }

    [Fact]
    public void A_model_without_linear_layers_is_refused()
    {
        using var model = nn.Sequential(nn.Conv1d(1, 1, 1));
        Assert.Throws<ArgumentException>(() => Lora.Apply(model));
    }

    [Theory]
    [InlineData("forward")]
    [InlineData("weight")]
    public async Task A_layer_that_is_used_without_its_adapter_is_refused_by_name(string use)
    {
        using var model = new Custom((self, input) => use == "forward"
            ? self.Second.forward(self.First.call(input))
            : self.Second.call(self.First.call(input)) + nn.functional.linear(self.First.call(input), self.Second.weight));
        var error = await Assert.ThrowsAsync<InvalidOperationException>(() => FitAsync(model));
        Assert.Contains("'second'", error.Message, StringComparison.Ordinal);
        Assert.False(model.Second.weight.requires_grad);
    }

    [Fact]
    public async Task An_unused_layer_is_no_error()
    {
        using var model = new Custom(static (self, input) => self.First.call(input));
        await FitAsync(model);
        Assert.Equal([true, false], Lora.Adapters(model).Select(static entry => entry.Adapter.B.any().item<bool>()));
    }

    [Fact]
    public async Task Merging_keeps_the_function_and_restores_the_original_names()
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp(), plain = Models.Mlp();
        await FitAsync(model);
        using var scope = NewDisposeScope();
        Tensor input = ones(3, 20), expected = model.call(input);
        Assert.False(expected.allclose(plain.call(input), atol: 1e-3));

        Dictionary<string, Tensor> merged = Lora.MergedState(model).ToDictionary(static one => one.Name, static one => one.Value.clone());
        Assert.Equal(plain.state_dict().Keys, merged.Keys);
        plain.load_state_dict(merged);
        Lora.Merge(model);
        Assert.Equal(Models.Parameters(plain), Models.Parameters(model));
        Assert.True(expected.allclose(model.call(input), atol: 1e-6));
    }

    private static async Task FitAsync(nn.Module<Tensor, Tensor> model)
    {
        Lora.Apply(model, Small);
        using InMemoryDataset data = Models.Data();
        await new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy).FitAsync(data);
    }

    /// <summary>Holds its layers in fields of their own types, as users' modules do.</summary>
    private sealed class Custom : nn.Module<Tensor, Tensor>
    {
        private readonly Func<Custom, Tensor, Tensor> run;
        private readonly Linear first = nn.Linear(20, 5), second = nn.Linear(5, 5), head;
        private readonly Embedding tokens = nn.Embedding(3, 4);
        private readonly MultiheadAttention attention = nn.MultiheadAttention(4, 2);

        public Custom(Func<Custom, Tensor, Tensor> run) : base(nameof(Custom))
        {
            (this.run, head) = (run, nn.Linear(tokens.weight!));
            RegisterComponents();
        }

        public Linear First => first;

        public Linear Second => second;

        public override Tensor forward(Tensor input) => run(this, input);
    }
}
