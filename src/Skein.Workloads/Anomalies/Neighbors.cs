namespace Skein.Workloads.Anomalies;

/// <summary>
/// Scores a row by its squared distances to the nearest of some stored training rows, and to their weighted mean. The second is small
/// for a row that its neighbours surround, even in a sparse region. A typical row scores about 1.
/// </summary>
internal sealed class Neighbors : nn.Module
{
    public const int MaxRows = 4096, Surrounding = 10;

    private const int Nearest = 3, MaxValues = 1 << 20, MeasuredRows = 512;

    // In few dimensions, neighbours are so close that their distance alone would magnify noise.
    private const float MinDistance = 0.01f, Farthest = 30;

    public Neighbors(int rows, int features)
        : base(nameof(Neighbors))
    {
        register_buffer("rows", zeros(rows, features));
        register_buffer("scaling", ones(2, features));
        register_buffer("typical", ones(2));
    }

    /// <summary>Returns how many of the training rows to store; 0 if they are too few.</summary>
    public static int CountFor(int rows, int features) =>
        rows > Surrounding ? Math.Min(rows, Math.Min(MaxRows, MaxValues / features)) : 0;

    /// <summary>Returns the memory of the stored rows while they are scaled, and of a batch's distances to them.</summary>
    public static double EstimateBytes(int rows, int features)
    {
        const int RowCopies = 20;
        return sizeof(float) * (double)CountFor(rows, features) * ((RowCopies * features) + MeasuredRows);
    }

    /// <summary>Stores the rows [r, d], scaled by each feature's variance plus its <paramref name="noise"/>.</summary>
    public void Fit(Tensor x, Tensor present, Tensor noise)
    {
        Tensor counts = present.sum(dim: 0).clamp_min(1), center = (x * present).sum(dim: 0) / counts;
        get_buffer("scaling")!.copy_(stack([center, ((((x - center) * present).square().sum(dim: 0) / counts) + noise).rsqrt()]));
        Tensor rows = get_buffer("rows")!.copy_(Scale(x, present));
        Tensor some = tensor(SpreadRows.Choose(x.shape[0], MeasuredRows));
        // A stored row is its own nearest neighbour.
        get_buffer("typical")!.copy_(Distances(rows.index_select(0, some), present.index_select(0, some), skipped: 1).mean([0]));
    }

    /// <summary>Maps standardized rows [n, d] to their scores [n], by the features that are present.</summary>
    public Tensor Score(Tensor x, Tensor present) => (Distances(Scale(x, present), present, skipped: 0) / get_buffer("typical")!).mean([1]);

    // The buffers stay in float32 when the parameters are cast to half precision.
    protected override nn.Module _to(ScalarType dtype, bool non_blocking) => this;

    private Tensor Scale(Tensor x, Tensor present)
    {
        Tensor scaling = get_buffer("scaling")!;
        return ((x - scaling.select(0, 0)) * scaling.select(0, 1)).clamp(-Farthest, Farthest) * present;
    }

    private Tensor Distances(Tensor x, Tensor present, int skipped)
    {
        Tensor rows = get_buffer("rows")!;
        long features = rows.shape[1];

        // The product loses digits, so it only selects the neighbours.
        Tensor closeness = nn.functional.linear(cat([2 * x, -present], 1), cat([rows, rows.square()], 1));          // [n, r]
        (_, Tensor nearest) = closeness.topk(skipped + Surrounding, dim: 1);
        Tensor found = rows.index_select(0, nearest.narrow(1, skipped, Surrounding).flatten()).reshape(-1, Surrounding, features);
        Tensor offsets = (found - x.unsqueeze(1)) * present.unsqueeze(1), distances = offsets.square().sum(2);     // [n, k, d], [n, k]
        Tensor near = distances.narrow(1, 0, Nearest).mean([1]);

        // The last neighbour has no weight, so ties may break either way. If all are equally far, the result is that distance.
        Tensor weights = (distances.narrow(1, Surrounding - 1, 1) - distances).relu(), tie = ((near + MinDistance) / 10).square();
        Tensor toMean = ((offsets * weights.unsqueeze(2)).sum(1).square().sum(1) + (tie * near)) / (weights.sum(1).square() + tie);
        return (stack([near, toMean], 1) / features) + MinDistance;
    }
}
