using Skein.Workloads.Scheduling;
using Skein.Workloads.Trees;

namespace Skein.Workloads.Blending;

/// <summary>
/// The fits of a blend's members, one for each candidate and split. It owns the splits, the initial model and any copies of rows, so in an
/// elastic job a fit on a single rank needs nothing of its process group or of the job's data.
/// </summary>
internal sealed class BlendFits(LearnerContext context, TablePreprocessor preprocessor, BlendRecipe recipe, BlendSplits splits)
    : IDisposable
{
    private readonly ReadingGroup peers = SharedReading.Of(context.Group);
    private readonly List<IDisposable> copies = [];
    private BlendModel? initial;
    private Rows? ofTeam, sample;

    /// <summary>Whether the table is so small that each member is fitted to a fold, by one thread.</summary>
    public bool AreFolds => splits.All.Count > 1;

    /// <summary>Returns the names of a candidate's fits.</summary>
    public string[] ListNames(Candidate candidate) => [.. splits.All.Select((_, split) => $"{candidate.Name}/{split}")];

    /// <summary>Opens the initial model, and gives the ranks the rows that these candidates need. Collective.</summary>
    public void Load(IReadOnlyList<Candidate> candidates)
    {
        if (context.Options.Initial is { } earlier) initial = BlendFiles.Read(earlier.Folder, earlier.Description);
        if (AreFolds) return;

        (TreeRows training, TreeRows validation) = splits.All[0];
        ofTeam = new(CopyToTeams(training), CopyToTeams(validation));
        if (candidates.Max(candidate => candidate.SampleRows(preprocessor)) is not { } max) return;
        Rows source = context.Teams.Size == 1 ? ofTeam : new(training, validation);
        sample = new(Collect(source.Training!, max), Collect(source.Validation!, max));
    }

    public IEnumerable<ScheduledFit> ListFits(Candidate candidate) => ListNames(candidate).Select((name, split) =>
        new ScheduledFit(name, slot => Fit(candidate, split, slot))
        {
            IsSingleThreaded = AreFolds || candidate.SampleRows(preprocessor) is not null,
            Cost = candidate.Cost,
        });

    public void Dispose()
    {
        foreach (IDisposable copy in copies) copy.Dispose();
        splits.Dispose();
        initial?.Dispose();
    }

    private TreeRows? CopyToTeams(TreeRows rows)
    {
        FitTeams teams = context.Teams;
        if (teams.IsWhole) return rows;
        bool needsOwnCopy = rows.Data.RowPartition is null && context.Scheduler.OutlivesGroup;
        return needsOwnCopy ? Collect(rows, int.MaxValue) : rows.CopyTo(teams, teams.Count, copies);
    }

    private TreeRows Collect(TreeRows rows, int max)
    {
        InMemoryDataset copy = rows.Collect(peers, max);
        copies.Add(copy);
        return new(copy);
    }

    private byte[] Fit(Candidate candidate, int split, FitSlot slot)
    {
        long seed = (context.Options.Seed * splits.All.Count) + split;
        using nn.Module<Tensor, Tensor> model = Workload.Seeded(seed, () => candidate.Create(preprocessor));
        BlendPart? earlier = FindInitialPart(candidate);
        if (earlier is not null)
        {
            candidate.Inherit(model, preprocessor, earlier.Members[split % earlier.Members.Count], context.Options.Initial!.Table!);
        }

        (TreeRows? training, TreeRows? validation) = ChooseRows(split, slot);
        Candidate configured = recipe.Configure(candidate, preprocessor, new(training!.Count, AreFolds));
        configured.Fit(model, new(preprocessor, training, validation!, seed, slot.Team, slot.Budget, slot.Stopping)
        {
            IsContinued = earlier is not null,
            IsLarge = splits.IsLarge,
        });
        return BlendFiles.Pack(model);
    }

    private Rows ChooseRows(int split, FitSlot slot)
    {
        if (AreFolds) return new(splits.All[split].Training, splits.All[split].Validation);
        return slot.Team is null ? sample! : ofTeam!;
    }

    // Either kind of linear model can continue the other.
    private BlendPart? FindInitialPart(Candidate candidate) =>
        initial?.Parts.FirstOrDefault(part => part.Candidate.Name == candidate.Name)
        ?? initial?.Parts.FirstOrDefault(part => part.Candidate is LinearCandidate && candidate is LinearCandidate);

    /// <summary>The rows of one fit; null on a rank that belongs to no team.</summary>
    private sealed record Rows(TreeRows? Training, TreeRows? Validation);
}
