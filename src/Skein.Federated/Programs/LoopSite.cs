using System.Diagnostics.CodeAnalysis;
using Skein.Core;
using Skein.Training;
using Skein.Training.CustomLoops;

namespace Skein.Federated.Programs;

/// <summary>
/// Makes a <see cref="DistributedLoop"/> a site of a federation. The program's first loop over <c>Epochs</c> becomes the federation's
/// rounds; see <see cref="SiteRounds"/>. Any step outside those rounds is refused, because it would leave a model that is not the shared
/// one.
/// </summary>
[SuppressMessage("Design", "CA1001", Justification = "The loop that enumerates the rounds disposes them.")]
internal sealed class LoopSite : ILoopSite
{
    private readonly LoopJob job;
    private readonly FederatedClientOptions options;
    private readonly SiteLaunch? launch;

    // The program's own settings, of which a site uses neither the strategy nor the checkpoints.
    private readonly DistributedLoopOptions loopOptions;
    private SiteRounds? rounds;

    /// <summary>Called by <see cref="SiteLoader"/>, if the command or the program asks for a site.</summary>
    public LoopSite(LoopJob job, DistributedLoopOptions loopOptions)
    {
        this.job = job;
        this.loopOptions = loopOptions;
        launch = SiteLaunch.Read();
        options = launch?.Options ?? loopOptions.Federation as FederatedClientOptions
            ?? throw new ArgumentException($"the loop's Federation must be a {nameof(FederatedClientOptions)}", nameof(loopOptions));
        if (launch is not null && loopOptions.Federation is not null)
        {
            HostProcess.WriteLine("warning: the program's Federation has no effect: the options of skein federated client apply");
        }
    }

    /// <summary>Whether the coordinator has accepted the model, after which an error is not reported as a refused command.</summary>
    public bool IsAccepted { get; set; }

    /// <summary>Returns the refusal of a coordinator that trains a model of its own.</summary>
    public static string NeedsWeights(Uri server) =>
        $"the coordinator at {server} trains one of Skein's models, which a program cannot join: start it with --weights";

    public LoopSource<int>? CreateRounds(int count)
    {
        if (rounds is not null) return null;
        if (FindUnsupported() is { } problem) Fail(new FederatedException(problem));
        if (loopOptions.Strategy is not null) job.Warn("the program's Strategy has no effect at a site, which is a single process");
        if (loopOptions.Checkpoints is not null)
        {
            job.Warn("the program's Checkpoints have no effect at a site, which resumes from the coordinator and its own state folder");
        }

        return rounds = new SiteRounds(job, this, options, count);
    }

    public void RecordStep(bool hasLoss, double? weight)
    {
        if (rounds is null)
        {
            Fail(new FederatedException(
                "the program trains outside loop.Epochs, but only those epochs are a federation's rounds: put all training inside one "
                + "foreach over loop.Epochs, which may contain loop.Steps"));
        }

        if (!rounds.IsInRound)
        {
            Fail(new FederatedException(
                "the program trains again after the federation's last round, so its model would not be the shared one: put all training "
                + "inside one foreach over loop.Epochs. The coordinator has the shared weights"));
        }

        if (hasLoss) rounds.CountBatch(weight);
    }

    public void RecordSave()
    {
        if (rounds is not { IsInRound: true }) return;
        job.Inform("inside an epoch, the model has this site's own training since the round began, and Save writes that: for the shared "
            + "weights, save after the loop, and load no earlier file before that");
    }

    /// <summary>Runs a part of the federation, and ends the job if that fails.</summary>
    public bool Run(Func<bool> work)
    {
        try
        {
            return work();
        }
        catch (FederatedException error)
        {
            Fail(error);
            throw;
        }
    }

    /// <summary>Tells the command how the federation has ended. Without the command, it prints the privacy of the shared weights.</summary>
    public void Report(SiteReport report)
    {
        if (launch is not null) launch.WriteReport(report);
        else if (report.Statement is { } statement) HostProcess.WriteLine(Notice.Printable(statement.Text));
    }

    /// <summary>Ends the job. The command prints the error, so a program that it has started exits without a stack trace.</summary>
    [DoesNotReturn]
    public void Fail(FederatedException error)
    {
        if (launch is not null) SiteLoader.ReportFailure(launch.ReportFile, error, isRefusal: !IsAccepted);
        job.Fail(error);
    }

    private string? FindUnsupported()
    {
        if (job.Group.WorldSize > 1 || job.IsElastic || job.Checkpoints is not null || job.Generation.Strategy is not DataParallel)
        {
            return "a site is a single process, so it takes no ranks, strategy or checkpoints from a launcher: start the program without "
                + "skein launch, torchrun or mpirun";
        }

        if (job.Models.All.Count > 1)
        {
            return $"a federation shares one model, but the loop has {job.Models.All.Count}: put them into one module, such as "
                + "nn.Sequential(first, second), and pass that module to the loop and to Add, with each optimizer";
        }

        return launch?.ReadReport() is null
            ? null
            : "another DistributedLoop of this program has already taken part in the federation: train with only one at a site";
    }
}
