namespace Skein.Workloads.Anomalies;

/// <summary>The sizes of <see cref="UsualLevels"/>.</summary>
/// <param name="Machines">The number of machines, of which the first stands for all unseen ones.</param>
/// <param name="Cycles">The number of weekly cycles: none, one for all machines, or one for each.</param>
internal sealed record LevelCounts(int Machines, int Cycles);

/// <summary>Measures numbers from their usual level for the row's machine and time of week, as <see cref="LevelFit"/> found it.</summary>
internal sealed class UsualLevels : nn.Module
{
    /// <summary>The entries of a cycle. The last is for rows without a time.</summary>
    public const int Slots = RowContext.WeekSlots + 1;

    private readonly RowContext context;
    private readonly LevelCounts counts;

    public UsualLevels(TablePreprocessor preprocessor, LevelCounts counts)
        : base(nameof(UsualLevels))
    {
        (context, this.counts, int features) = (new RowContext(preprocessor), counts, AnomalyFeatures.Of(preprocessor).Length);
        if (counts.Machines > context.Keys || (counts.Cycles > 0 && !context.HasClock))
        {
            throw new InvalidDataException($"the detector's 'levels' in {ModelFolder.DescriptionFile} do not match its columns");
        }

        register_buffer("machines", zeros(context.Keys, dtype: int64));
        register_buffer("levels", ones(counts.Machines, 3, features));
        if (counts.Cycles > 0) register_buffer("cycles", ones(counts.Cycles * Slots, 2, features));
    }

    public UsualLevels(TablePreprocessor preprocessor, LevelFit fit)
        : this(preprocessor, fit.Counts) => Load(fit);

    public void Load(LevelFit fit)
    {
        using var scope = NewDisposeScope();
        get_buffer("machines")!.copy_(tensor(fit.Machines));
        get_buffer("levels")!.view(-1).copy_(tensor(fit.Levels));
        if (counts.Cycles > 0) get_buffer("cycles")!.view(-1).copy_(tensor(fit.Cycles));
    }

    /// <summary>Returns the deviations [n, d], and which of them are unknown, as an unseen machine could have that level.</summary>
    /// <param name="rows">The raw rows: [n, width].</param>
    /// <param name="z">Their features, in spreads from the center of all rows: [n, d].</param>
    public (Tensor Deviations, Tensor IsUnknown) Subtract(Tensor rows, Tensor z)
    {
        Tensor machine = get_buffer("machines")!.index_select(0, context.KeyOf(rows));
        Tensor own = get_buffer("levels")!.index_select(0, machine), slack = own.select(1, 2);
        z = (z - own.select(1, 0)) / own.select(1, 1);
        if (counts.Cycles > 0)
        {
            Tensor slot = context.TimeOf(rows).Slot;
            Tensor cycle = get_buffer("cycles")!.index_select(0, counts.Cycles > 1 ? (machine * Slots) + slot : slot);
            (z, slack) = ((z - cycle.select(1, 0)) / cycle.select(1, 1), slack / cycle.select(1, 1));
        }

        return (z - maximum(minimum(z, slack), -slack), z.abs() < slack);
    }

    // The buffers stay in float32 when the parameters are cast to half precision.
    protected override nn.Module _to(ScalarType dtype, bool non_blocking) => this;
}
