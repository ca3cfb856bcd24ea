using Skein.Training;
using Skein.Training.Models;
using Skein.Workloads.Models;
using TorchSharp.Modules;

namespace Skein.Workloads.Tables;

/// <summary>
/// The default model for tables: <see cref="ColumnEmbeddings"/> and a residual MLP. It follows
/// RealMLP (Holzmüller, Grinsztajn and Steinwart 2024, "Better by default") in its robust scaling, smooth activation and scaling layer. It
/// has neither dropout nor batch norm, so any number of workers computes the same losses. Without blocks, the output layer reads the
/// embeddings directly.
/// </summary>
internal sealed class TableMlp : nn.Module<Tensor, Tensor>, ILayeredModel, IFullPrecisionInput, IRowwiseModel
{
    private readonly ModuleList<nn.Module<Tensor, Tensor>> layers;

    public TableMlp(TablePreprocessor preprocessor, int width, int blocks)
        : base(nameof(TableMlp))
    {
        var columns = new ColumnEmbeddings(preprocessor);
        nn.Module<Tensor, Tensor>[] hidden = blocks == 0
            ? []
            : [nn.Linear(columns.Width, width), nn.SiLU(), .. Enumerable.Range(0, blocks).Select(_ => new Block(width))];
        layers = nn.ModuleList<nn.Module<Tensor, Tensor>>(
            [columns, .. hidden, nn.Linear(blocks == 0 ? columns.Width : width, preprocessor.Target.Width)]);
        TableModels.SetPriors(((Linear)layers[layers.Count - 1]).bias!, preprocessor.Target);
        if (preprocessor.Target.IsSkewed) layers.Add(new Exponential());
        RegisterComponents();
    }

    public static TensorParallelPlan TensorPlan { get; } = new(
        new TensorParallelRule("up", TensorParallelKind.Column) { Optional = true },
        new TensorParallelRule("down", TensorParallelKind.Row) { Optional = true });

    public ModuleList<nn.Module<Tensor, Tensor>> Layers => layers;

    Parameter? IRowwiseModel.Vector => Columns.Vector;

    Tensor? IRowwiseModel.VectorCopies { get => Columns.VectorCopies; set => Columns.VectorCopies = value; }

    private ColumnEmbeddings Columns => (ColumnEmbeddings)layers[0];

    public static NetworkSize SizeOf(TablePreprocessor preprocessor, int width, int blocks)
    {
        (NetworkSize columns, double inputs) = ColumnEmbeddings.SizeOf(preprocessor);
        var head = NetworkSize.OfLinear(blocks == 0 ? inputs : width, preprocessor.Target.Width, operators: 2);
        if (blocks == 0) return columns + head;
        NetworkSize block = NetworkSize.OfLinear(width, 2 * width, operators: 2) + NetworkSize.OfLinear(2 * width, width, operators: 2);
        return columns + NetworkSize.OfLinear(inputs, width, operators: 2) + NetworkSize.Sum(Enumerable.Repeat(block, blocks)) + head;
    }

    public override Tensor forward(Tensor input)
    {
        foreach (nn.Module<Tensor, Tensor> layer in layers) input = layer.call(input);
        return input;
    }

    private sealed class Block : nn.Module<Tensor, Tensor>
    {
        // Not Linear: tensor parallelism replaces them.
        private readonly nn.Module<Tensor, Tensor> up, down;

        public Block(int width)
            : base(nameof(Block))
        {
            (up, down) = (nn.Linear(width, 2 * width), nn.Linear(2 * width, width));
            RegisterComponents();
        }

        public override Tensor forward(Tensor input) => input + down.call(nn.functional.silu(up.call(input)));
    }
}
