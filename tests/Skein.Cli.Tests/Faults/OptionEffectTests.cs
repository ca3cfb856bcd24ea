using System.Text.RegularExpressions;

namespace Skein.Cli.Tests.Faults;

/// <summary>No option of <c>skein train</c> is ignored silently: it changes the result, or a note or a refusal names it.</summary>
[Trait("Tier", "Full")]
public sealed class OptionEffectTests : IDisposable
{
    private const int UsualCases = 10;
    private const string SameModel = "it is ignored: the model is the same";
    private const string Network = "--model mlp --warmup-steps 1", Trees = "--model trees", Resume = "--resume true";

    private static readonly string[] Models = [Network, Trees], Modes = ["", "--folds 2", "--refit true", Resume];

    private readonly TableJobs jobs = new();

    public void Dispose() => jobs.Dispose();

    [Fact]
    public async Task Every_option_changes_the_result_or_is_named()
    {
        IEnumerable<string> listed = OptionSamples.All.Select(static sample => sample.Option).Distinct().Concat(OptionSamples.Idle.Keys);
        Assert.Equal(OptionSamples.Settable.Select(static option => option.Name).Order(), listed.Order());
        // The default seed changes nothing, so this shows that equal jobs are seen as equal.
        Assert.Equal(SameModel, await FindFaultAsync(new(new("--seed", "0"), Network, "")));

        List<(Case Case, string? Fault)> verdicts = [];
        List<Case> training = [];
        foreach (Case one in ListCases())
        {
            if (jobs.Validate($"{one.Job} {one.Option}") is { } refusal) verdicts.Add((one, JudgeRefusal(one, refusal)));
            else training.Add(one);
        }

        foreach (Case one in FaultShare.Choose(training, UsualCases)) verdicts.Add((one, await FindFaultAsync(one)));

        string[] faults = [.. from verdict in verdicts where verdict.Fault is not null select $"{verdict.Case}: {verdict.Fault}"];
        Assert.True(faults.Length == 0, string.Join('\n', faults));
    }

    private static bool Names(string message, string option) => Regex.IsMatch(message, $"{option}(?![a-z-])");

    private static string? JudgeRefusal(Case one, string refusal)
    {
        if (one.Sample.FailsIndirectly) return null;
        if (!Names(refusal, one.Sample.Option)) return $"the refusal does not name it: {refusal}";
        bool mustTrain = one is { Model: Network, Mode: "", Sample.IsRefused: false };
        return mustTrain ? $"the sample tests nothing: {refusal}" : null;
    }

    private static string? Compare(Case one, JobOutcome without, JobOutcome with)
    {
        if (one.Sample.Shows is { } read) return Equals(read(without), read(with)) ? $"it is ignored: both jobs show {read(with)}" : null;
        (TrainSummary before, TrainSummary after) = (without.Summary!, with.Summary!);
        // The best epoch, whose model is saved, may precede the resume.
        if (one.Resumes && !before.TrainLoss.Equals(after.TrainLoss)) return null;
        if (before.ParameterChecksum == after.ParameterChecksum) return SameModel;
        // Rounding changes the seventh digit.
        return Math.Abs(before.TestLoss - after.TestLoss) > 1e-6 * before.TestLoss ? null : "it changes the model, but not the score";
    }

    private IEnumerable<Case> ListCases()
    {
        IEnumerable<OptionSample> alone = OptionSamples.All.Where(static sample => sample is { Needs.Length: > 0, IdleAlone: null })
            .Select(static sample => sample with { Needs = "", IsRefused = true });
        Case[] cases =
        [
            .. from sample in OptionSamples.All.Concat(alone).Distinct()
               from model in Models
               from mode in Modes
               where mode != $"{sample.Option} {sample.Value}" && !OptionSamples.IdleBeside.ContainsKey((sample.Option, mode.Split(' ')[0]))
               select new Case(sample, model, mode),
        ];
        // Trees refuse much of what a sample needs.
        HashSet<string> valid = [.. cases.Select(static one => one.Job).Distinct().Where(job => jobs.Validate(job) is null)];
        return cases.Where(one => one is { Model: Network, Mode: "" } || valid.Contains(one.Job));
    }

    private async Task<string?> FindFaultAsync(Case one)
    {
        JobOutcome with = await jobs.RunAsync(one.Job, one.Option, one.Resumes);
        if (with.Refusal is { } refusal && !with.RejectsCheckpoint) return JudgeRefusal(one, refusal);
        JobOutcome without = await jobs.RunAsync(one.Job, "", one.Resumes);
        if (without.Summary is null) return with.Summary is null ? $"the job fails without it too: {without.Refusal}" : null;
        if (with.RejectsCheckpoint) return null;
        bool isNamed = with.Summary!.Notices.Except(without.Summary.Notices).Any(notice => Names(notice.Text, one.Sample.Option));
        return isNamed ? null : Compare(one, without, with);
    }

    private sealed record Case(OptionSample Sample, string Model, string Mode)
    {
        public bool Resumes => Mode == Resume;

        public string Job => $"{Model} {(Resumes ? "" : Mode)} {Sample.Needs}";

        public string Option => $"{Sample.Option} {Sample.Value}";

        public override string ToString() => $"{Sample} ({Model} {Mode})";
    }
}
