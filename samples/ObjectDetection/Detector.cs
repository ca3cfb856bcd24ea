using Skein.Training;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace ObjectDetection;

/// <summary>
/// A small CenterNet (Zhou et al. 2019, "Objects as Points"). Each cell of a grid predicts, for each class, whether an object's center is
/// there, and that object's offset in the cell and logarithmic size.
/// </summary>
internal sealed class Detector : nn.Module<Tensor, Tensor>
{
    private static readonly int Rows = Picture.Shape.Height / 4, Columns = Picture.Shape.Width / 4;

    private readonly string[] classes;
    private readonly Sequential layers;

    public Detector(string[] classes) : base(nameof(Detector))
    {
        this.classes = classes;
        Conv2d head = nn.Conv2d(32, classes.Length + 4, 1);
        nn.init.zeros_(head.weight!);
        using (no_grad()) head.bias!.zero_().narrow(0, 0, classes.Length).fill_(-4);   // most cells are empty
        layers = nn.Sequential(
            Block(3, 16, 2, 1), Block(16, 32, 2, 1), Block(32, 32, 1, 1), Block(32, 32, 1, 2), Block(32, 32, 1, 4), head);
        RegisterComponents();
    }

    /// <summary>Images [n, 3, h, w]; heat maps [n, classes, rows, columns], 1 at each center; boxes [n, 4, rows, columns].</summary>
    public sealed record Batch(Tensor Images, Tensor Heat, Tensor Boxes);

    public static Batch Collate(IReadOnlyList<Picture> pictures, string[] classes)
    {
        var heat = new float[pictures.Count, classes.Length, Rows, Columns];
        var boxes = new float[pictures.Count, 4, Rows, Columns];
        for (int n = 0; n < pictures.Count; n++)
        {
            foreach (Box box in pictures[n].Boxes)
            {
                int row = Math.Min(Rows - 1, (int)(box.Y * Rows)), column = Math.Min(Columns - 1, (int)(box.X * Columns));
                int label = Array.IndexOf(classes, box.Label);
                float spread = Math.Max(0.6f, box.Width * Columns / 6);
                for (int cell = 0; cell < Rows * Columns; cell++)
                {
                    (int y, int x) = Math.DivRem(cell, Columns);
                    float nearness = MathF.Exp(-(((y - row) * (y - row)) + ((x - column) * (x - column))) / (2 * spread * spread));
                    heat[n, label, y, x] = Math.Max(heat[n, label, y, x], nearness);
                }

                float[] target = [(box.X * Columns) - column, (box.Y * Rows) - row, MathF.Log(box.Width * 8), MathF.Log(box.Height * 8)];
                for (int i = 0; i < 4; i++) boxes[n, i, row, column] = target[i];
            }
        }

        return new Batch(stack(pictures.Select(ToTensor)), tensor(heat), tensor(boxes));
    }

    public override Tensor forward(Tensor input) => layers.call(input);

    /// <summary>Sums the loss and counts the objects, so that the trainer averages over the objects of all ranks.</summary>
    public LossSum Loss(Batch batch)
    {
        Tensor output = call(batch.Images), logits = output.narrow(1, 0, classes.Length), score = logits.sigmoid();
        Tensor isCenter = batch.Heat.eq(1).to(float32);
        Tensor focal = (isCenter * (1 - score).square() * nn.functional.softplus(-logits))
            + ((1 - batch.Heat).pow(4) * score.square() * nn.functional.softplus(logits));
        Tensor distance = (output.narrow(1, classes.Length, 4) - batch.Boxes).abs() * isCenter.sum(1, keepdim: true);
        return new LossSum(focal.sum() + distance.sum(), isCenter.sum().item<float>());
    }

    public Box[] Detect(Picture picture)
    {
        using var scope = NewDisposeScope();
        using var inference = no_grad();
        Tensor output = call(ToTensor(picture).unsqueeze(0))[0], heat = output.narrow(0, 0, classes.Length).sigmoid();
        float[] peaks = [.. (heat * heat.eq(nn.functional.max_pool2d(heat, 3, 1, 1))).contiguous().data<float>()];
        float[] boxes = [.. output.narrow(0, classes.Length, 4).contiguous().data<float>()];
        int cells = Rows * Columns;
        return
        [
            .. from index in Enumerable.Range(0, peaks.Length)
               where peaks[index] > 0.05
               let cell = index % cells
               select new Box(
                   classes[index / cells], ((cell % Columns) + boxes[cell]) / Columns, ((cell / Columns) + boxes[cells + cell]) / Rows,
                   MathF.Exp(boxes[(2 * cells) + cell]) / 8, MathF.Exp(boxes[(3 * cells) + cell]) / 8, peaks[index]),
        ];
    }

    private static Sequential Block(int inputs, int outputs, int stride, int dilation)
    {
        // TorchSharp leaves GroupNorm's parameters uninitialized.
        GroupNorm norm = nn.GroupNorm(4, outputs);
        nn.init.ones_(norm.weight);
        nn.init.zeros_(norm.bias);
        return nn.Sequential(nn.Conv2d(inputs, outputs, 3, stride, padding: dilation, dilation: dilation), norm, nn.ReLU());
    }

    private static Tensor ToTensor(Picture picture) =>
        (tensor(picture.Pixels, [Picture.Shape.Height, Picture.Shape.Width, 3]).flip(picture.FlippedDimensions).permute(2, 0, 1) / 64f) - 3;
}
