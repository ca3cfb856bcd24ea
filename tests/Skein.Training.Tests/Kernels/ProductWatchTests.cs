using System.Runtime.InteropServices;
using Skein.TestKit;
using Skein.Training.Kernels;
using Skein.Training.Kernels.Products;
using Skein.Training.LibTorch;
using TorchSharp.Modules;
using static TorchSharp.torch;
using Layer = TorchSharp.torch.nn.Module<TorchSharp.torch.Tensor, TorchSharp.torch.Tensor>;

namespace Skein.Training.Tests;

/// <summary>The rule that chooses oneDNN, with a switch that changes nothing.</summary>
[Collection(nameof(RunsAlone))]
public sealed class ProductWatchTests
{
    private readonly OneDnnMatmul.Switch oneDnn = CreateSwitch();

    [Theory]
    [InlineData(64, 32, false)]
    [InlineData(512, 8, false)]
    [InlineData(512, 128, true)]
    public void An_MLP_gets_oneDNN_if_its_products_are_large(int width, int rows, bool expected)
    {
        using var scope = NewDisposeScope();
        Sequential model = nn.Sequential(nn.Linear(30, width), nn.Linear(width, width), nn.Linear(width, 10));

        Assert.Equal(expected, Chooses(model, ones(rows, 30)));
    }

    [Theory]
    [InlineData("encoder", 128, true)]
    [InlineData("encoder", 8, false)]
    [InlineData("gru", 256, true)]
    [InlineData("gru", 64, false)]
    [InlineData("cells", 128, false)]
    public void Layers_without_hooks_and_repeated_layers_count(string kind, int width, bool expected)
    {
        using var scope = NewDisposeScope();

        Assert.Equal(expected, Chooses(new SequenceModel(kind, width), zeros(32, 20, int64)));
    }

    [Theory]
    [InlineData(64, false, false)]
    [InlineData(64, true, true)]
    [InlineData(512, true, false)]
    [InlineData(768, false, true)]
    public void Flash_attention_on_small_blocks_keeps_MKL(int tokens, bool hasKernel, bool expected)
    {
        using var scope = NewDisposeScope();
        using IDisposable? kernels = hasKernel ? CompositeKernels.Register(oneDnn) : null;

        Assert.Equal(expected, Chooses(new Attention(), ones(1, tokens, 256)));
    }

    [Fact]
    public void Only_the_training_passes_of_the_current_iteration_count()
    {
        using var scope = NewDisposeScope();
        Linear model = nn.Linear(256, 256);
        var watch = new ProductWatch(model, oneDnn);
        model.call(ones(128, 256));
        Assert.False(oneDnn.IsOn);
        using ProductWatch.Scope epoch = watch.Begin();
        using (no_grad()) model.call(ones(128, 256));
        Assert.False(watch.HasChosenOneDnn);

        using (watch.Begin()) model.call(ones(4096, 256));
        using ProductWatch.Scope next = watch.Begin();
        model.call(ones(2, 256));

        Assert.True(watch.HasChosenOneDnn);
        Assert.False(oneDnn.IsOn);
    }

    internal static unsafe OneDnnMatmul.Switch CreateSwitch() => new(0, &Ignore);

    [UnmanagedCallersOnly]
    private static void Ignore(nint context, int backend, int operation, int precision) { }

    private bool Chooses(Layer model, Tensor input)
    {
        using ProductWatch.Scope iteration = new ProductWatch(model, oneDnn).Begin();
        model.call(input);
        return oneDnn.IsOn;
    }

    // The watch reads only the weights of LibTorch's layers, so they need not run.
    private sealed class SequenceModel : Layer
    {
        private readonly Embedding embedding;
        private readonly nn.Module body;

        public SequenceModel(string kind, int width) : base(nameof(SequenceModel))
        {
            embedding = nn.Embedding(4, width);
            body = kind switch
            {
                "encoder" => nn.TransformerEncoder(nn.TransformerEncoderLayer(width, 2, 4 * width), 1),
                "gru" => nn.GRU(width, width, batchFirst: true),
                _ => nn.Linear(width, width),
            };
            RegisterComponents();
        }

        public override Tensor forward(Tensor input)
        {
            Tensor hidden = embedding.call(input);
            return body is Linear cell ? stack(hidden.unbind(1).Select(cell.call)) : hidden;
        }
    }

    private sealed class Attention : Layer
    {
        private readonly Linear projection = nn.Linear(256, 256);

        public Attention() : base(nameof(Attention)) => RegisterComponents();

        public override Tensor forward(Tensor input)
        {
            Tensor heads = projection.call(input).unsqueeze(1);
            return nn.functional.scaled_dot_product_attention(heads, heads, heads);
        }
    }
}
