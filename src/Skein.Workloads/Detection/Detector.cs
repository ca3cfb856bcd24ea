using Skein.Data.Detection;
using Skein.Training.LibTorch;
using Skein.Workloads.Images;
using Skein.Workloads.Models;
using TorchSharp.Modules;
using Layer = TorchSharp.torch.nn.Module<TorchSharp.torch.Tensor, TorchSharp.torch.Tensor>;

namespace Skein.Workloads.Detection;

/// <summary>
/// A one-stage detector without anchors. A feature pyramid (Lin et al. 2017) merges three stages of a backbone into one grid, and each
/// cell predicts a box and a logit for each class. No layer uses the statistics of a batch, so the loss is the same on any workers.
/// </summary>
internal sealed class Detector : Layer
{
    /// <summary>The side of a cell, in pixels of the input.</summary>
    public const int Stride = 8;

    /// <summary>Limits the logarithm that gives a box's side.</summary>
    public const double LargestLogSize = 6;

    private const int ResNetPyramidWidth = 128;
    private const double InitialLogit = -2.5;

    private readonly ModuleList<Layer> stages, laterals, mergers;
    private readonly Conv2d boxes, classes;
    private readonly bool hasBatchNorm;

    private Detector(DetectorLayers blocks, Layer[] backbone, int[] channels, int width, int labels) : base(nameof(Detector))
    {
        stages = nn.ModuleList(backbone);
        laterals = nn.ModuleList<Layer>([.. channels.Select(inputs => blocks.CreateLateral(inputs, width))]);
        mergers = nn.ModuleList(blocks.CreateBlock(width, width), blocks.CreateBlock(width, width));
        boxes = nn.Conv2d(width, BoxSelection.Edges, 1);
        classes = nn.Conv2d(width, labels, 1);
        nn.init.normal_(boxes.weight!, std: 0.01);
        nn.init.normal_(classes.weight!, std: 0.01);
        nn.init.zeros_(boxes.bias!);
        // Most cells are empty. With many classes their loss would swamp that of the objects.
        nn.init.constant_(classes.bias!, InitialLogit - Math.Log(labels, 10));
        RegisterComponents();
        hasBatchNorm = stages.modules().Any(static module => module is BatchNorm2d);
        train();
    }

    /// <summary>The names of the last layers, which predict the boxes and the logits.</summary>
    public static IReadOnlyList<string> Heads { get; } = [nameof(boxes), nameof(classes)];

    /// <summary>Builds a detector, with parameters drawn from LibTorch's generator.</summary>
    /// <param name="model">Its architecture.</param>
    /// <param name="labels">The number of classes.</param>
    /// <param name="pretrained">The weights of its ResNet, or null.</param>
    public static Detector Create(DetectorArchitecture model, int labels, ResNetWeights? pretrained = null)
    {
        var blocks = new DetectorLayers(model.HasGroupNorm);
        if (!model.IsPretrained) return new(blocks, blocks.CreateBackbone(), blocks.Channels, width: blocks.Channels[0], labels);

        ResNetLayout layout = FindLayout(model) ?? throw new ArgumentException($"there is no detector '{model.Backbone}'");
        Layer[] layers = [.. (pretrained?.CreateModel(classes: 1) as ResNet ?? new(layout, 3, classes: 1, downsamples: true)).Layers];
        int[] ends = [.. Enumerable.Range(2, 3).Select(stage => ResNetWeights.StemLayers + layout.Blocks.Take(stage).Sum())];
        foreach (Layer unused in layers[ends[2]..]) unused.Dispose();
        return new(
            blocks,
            [nn.Sequential(layers[..ends[0]]), nn.Sequential(layers[ends[0]..ends[1]]), nn.Sequential(layers[ends[1]..ends[2]])],
            [128 * layout.Expansion, 256 * layout.Expansion, 512 * layout.Expansion], ResNetPyramidWidth, labels);
    }

    /// <summary>Returns the size of a detector of <see cref="Create"/> for images of so many pixels; null if there is none.</summary>
    public static NetworkSize? SizeOf(DetectorArchitecture model, int labels, double pixels)
    {
        // The heads' outputs are reshaped, decoded and compared with the targets.
        const int HeadOperators = 4;
        int blockOperators = model.HasGroupNorm ? 3 : 2;
        double cells = pixels / (Stride * Stride);
        if (!model.IsPretrained)
        {
            int[] widths = new DetectorLayers(model.HasGroupNorm).Channels;
            return NetworkSize.OfConvolution(3, DetectorLayers.StemChannels, DetectorLayers.StemKernel, 4 * cells, blockOperators)
                + SizeOfStage(DetectorLayers.StemChannels, widths[0], cells) + SizeOfStage(widths[0], widths[1], cells / 4)
                + SizeOfStage(widths[1], widths[2], cells / 16) + SizeOfPyramid(widths[0], widths[0]);
        }

        return FindLayout(model) is { } layout
            ? ResNet.SizeOf(layout, 3, pixels, downsamples: true) + SizeOfPyramid(128 * layout.Expansion, ResNetPyramidWidth)
            : null;

        NetworkSize SizeOfStage(int inputs, int outputs, double area) =>
            NetworkSize.OfConvolution(inputs, outputs, 3, area, blockOperators)
            + NetworkSize.OfConvolution(outputs, outputs, 3, area, blockOperators + 1);

        // The two finer levels each have a lateral with any norm, the enlarged coarser level, their sum, and a block.
        NetworkSize SizeOfPyramid(int channels, int width) =>
            NetworkSize.OfConvolution(channels, width, 1, cells + (cells / 4), blockOperators + 1)
            + NetworkSize.OfConvolution(width, width, 3, cells + (cells / 4), blockOperators)
            + NetworkSize.OfConvolution(width, BoxSelection.Edges + labels, 1, cells, HeadOperators);
    }

    /// <summary>Keeps a ResNet's batch norms at their pretrained statistics, as torchvision's detectors do.</summary>
    public override void train(bool train = true)
    {
        base.train(train);
        if (!hasBatchNorm) return;
        foreach (BatchNorm2d norm in stages.modules().OfType<BatchNorm2d>()) norm.eval();
    }

    /// <summary>Maps images [n, 3, height, width] to the candidates [n, cells, 4 + classes] of <see cref="BoxSelection"/>.</summary>
    public override Tensor forward(Tensor input)
    {
        int rows = (int)input.shape[2] / Stride;
        int columns = (int)input.shape[3] / Stride;
        Tensor[] heads = RunHeads(input);
        Tensor cell = PinnedMemory.Upload(tensor(new[] { 1f / columns, 1f / rows }), input.device);
        Tensor middles = PinnedMemory.Upload(tensor(ListMiddles(rows, columns), [rows * columns, 2]), input.device);
        // [n, cells, 2], in cells
        Tensor center = heads[0].narrow(2, 0, 2) + middles;
        Tensor half = heads[0].narrow(2, 2, 2).clamp_max(LargestLogSize).exp() * 2;
        return cat([(center - half) * cell, (center + half) * cell, heads[1]], 2);
    }

    /// <summary>Returns the x and y of each cell's middle, in cells.</summary>
    public static float[] ListMiddles(int rows, int columns)
    {
        var middles = new float[rows * columns * 2];
        for (int at = 0; at < rows * columns; at++)
        {
            middles[2 * at] = (at % columns) + 0.5f;
            middles[(2 * at) + 1] = (at / columns) + 0.5f;
        }

        return middles;
    }

    /// <summary>Returns the boxes' offsets and logarithmic sizes [n, cells, 4], and the logits [n, cells, classes].</summary>
    public Tensor[] RunHeads(Tensor input)
    {
        Tensor fine = stages[0].call(input);
        Tensor medium = stages[1].call(fine);
        Tensor coarse = laterals[2].call(stages[2].call(medium));
        Tensor merged = Merge(0, fine, Merge(1, medium, coarse));
        return [ByCell(boxes), ByCell(classes)];

        Tensor ByCell(Conv2d head) => head.call(merged).to(float32).flatten(2).transpose(1, 2);

        Tensor Merge(int level, Tensor own, Tensor coarser) =>
            mergers[level].call(laterals[level].call(own) + nn.functional.interpolate(coarser, scale_factor: [2, 2]));
    }

    private static ResNetLayout? FindLayout(DetectorArchitecture model) =>
        Array.Find(ResNetWeights.Layouts, known => ResNetWeights.Prefix + known.Name == model.Backbone);
}
