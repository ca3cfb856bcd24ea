namespace Skein.Workloads.Trees.Federated;

/// <summary>
/// Grows a site's trees without ever letting LightGBM split a leaf of which this booster has no rows; <see cref="LocalBoosters"/> says why.
/// </summary>
/// <remarks>
/// A pass grows the whole tree, unless an <see cref="EmptyLeafDetector"/> cuts it short. Then <see cref="PlaceholderRows"/> without
/// gradients fill the leaves so far, and the next pass repeats the earlier sums from memory and gets at least one split further. So the
/// site sends the same messages and gets the same trees as an unguarded one.
/// <para>
/// Most trees need one pass. A small site whose rows are unlike the others' may need one pass for each leaf. For this, the site keeps its
/// features in memory, at 4 bytes a value.
/// </para>
/// </remarks>
/// <param name="plan">The rows and the options.</param>
/// <param name="network">This booster's connection to its federation.</param>
/// <param name="bins">A dataset with the bins, which must outlive this object.</param>
internal sealed unsafe class GuardedGrower(BoosterPlan plan, TreeNetwork network, nint bins) : IDisposable
{
    private readonly int width = plan.Model.Features.Count;
    private readonly SiteReduction federation = network.Federation!;

    // [rows + placeholders, width]
    private float[] features = [];
    private int rows;
    private nint dataset;

    /// <summary>The sums that a new booster asks for: the class counts of LightGBM's binary objective.</summary>
    public List<double[]> StartSums { get; } = [];

    /// <summary>Reads this booster's rows.</summary>
    public void Load()
    {
        IEnumerable<long> share = plan.Training.ShareOf(network.Rank, network.Size);
        rows = share.Count();
        features = new float[checked(rows * width)];
        Memory<float> unfilled = features;
        foreach ((ReadOnlyMemory<float> batch, _) in plan.Training.Read(share, plan.Model))
        {
            batch.CopyTo(unfilled);
            unfilled = unfilled[batch.Length..];
        }

        SetPlaceholders([]);
    }

    /// <summary>Grows one tree for each score, from derivatives of the shape [scores, rows]. Collective.</summary>
    public TreeText Grow(float[] gradients, float[] hessians)
    {
        var grown = new TreeText[plan.Model.Scores];
        for (int score = 0; score < grown.Length; score++)
        {
            Range own = (score * rows)..((score + 1) * rows);
            grown[score] = GrowTree(() => RunPass(Pad(gradients[own], 0), Pad(hessians[own], 0)));
        }

        return grown[0] with { Trees = Array.ConvertAll(grown, static text => text.Trees[0]) };
    }

    /// <summary>Grows the one tree of an objective that LightGBM differentiates. Collective.</summary>
    public TreeText GrowByObjective(float[] labels, float[]? weights, double[] scores) => GrowTree(() =>
    {
        // Every objective accepts the label 1.
        SetField("label", Pad(labels, 1), LightGbm.Float32);
        SetField("weight", Pad(weights ?? Array.ConvertAll(labels, static _ => 1f), 0), LightGbm.Float32);
        SetField("init_score", Pad(scores, 0), LightGbm.Float64);
        return RunPass(gradients: null, hessians: null);
    });

    public void Dispose() => FreeDataset();

    private TreeText GrowTree(Func<TreeText> runPass)
    {
        List<double[]> sums = [.. StartSums];
        var detector = new EmptyLeafDetector();
        while (true)
        {
            federation.Repeat(sums, detector);
            TreeText text = runPass();
            bool isComplete = !federation.IsCutShort;
            federation.Repeat(null);
            if (isComplete) return text;
            Tree tree = text.Trees[0];
            if (!PlaceholderRows.ReachAllLeaves(tree, features, width)) SetPlaceholders(PlaceholderRows.Create(tree, width));
        }
    }

    private TreeText RunPass(float[]? gradients, float[]? hessians)
    {
        string objective = gradients is null ? "" : "objective=custom";
        string parameters = plan.Parameters($"num_class=1 {objective} metric=none {network.Parameters}");
        nint booster = 0;
        try
        {
            network.Check(LightGbm.CreateBooster(dataset, parameters, out booster));
            network.Check(gradients is null ? LightGbm.Update(booster, out _) : LightGbm.Update(booster, gradients, hessians, out _));
            return TreeText.Parse(LightGbm.TextOf(booster, round: 0));
        }
        finally
        {
            _ = LightGbm.FreeBooster(booster);
        }
    }

    private T[] Pad<T>(T[] ofRows, T ofPlaceholder) => [.. ofRows, .. Enumerable.Repeat(ofPlaceholder, federation.Placeholders)];

    private void SetField<T>(string name, T[] values, int type) where T : unmanaged
    {
        fixed (T* first = values) LightGbm.Check(LightGbm.SetField(dataset, name, first, values.Length, type));
    }

    private void SetPlaceholders(float[] placeholders)
    {
        features = [.. features.AsSpan(0, rows * width), .. placeholders];
        federation.Placeholders = placeholders.Length / width;
        int count = features.Length / width;
        FreeDataset();
        LightGbm.Check(LightGbm.CreateDataset(bins, count, out dataset));
        LightGbm.Check(LightGbm.PushRows(dataset, features, LightGbm.Float32, count, width, firstRow: 0));
    }

    private void FreeDataset()
    {
        _ = LightGbm.FreeDataset(dataset);
        dataset = 0;
    }
}
