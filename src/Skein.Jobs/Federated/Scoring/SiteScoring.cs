using Skein.Data.Prediction;
using Skein.Preprocessing.Csv;

namespace Skein.Jobs.Federated.Scoring;

/// <summary>
/// Calibrates and scores any federated model from two vectors of integers that are summed over the sites. The first, over training and
/// validation rows, gives the settings that all sites receive, such as a threshold. The second is over test rows. Models must be in
/// evaluation mode.
/// </summary>
internal abstract class SiteScoring(int minimumGroups)
{
    /// <inheritdoc cref="SchemaFederation.MinimumGroups"/>
    public int MinimumGroups => minimumGroups;

    /// <summary>At least 1, because only the sites that send the first sum are asked for the second.</summary>
    public abstract int CalibrationLength { get; }

    /// <summary>Zero if the sites pool no score.</summary>
    public abstract int ScoreLength { get; }

    /// <summary>Returns a site's part of the first sum.</summary>
    public abstract long[] CountCalibration(nn.Module<Tensor, Tensor> model, SiteRows rows, bool withTrainingRows);

    /// <inheritdoc cref="TargetSums.NeedsTrainingRows"/>
    public virtual bool NeedsTrainingRows(long[] total) => false;

    /// <summary>Returns the first sum, which is repeated with the training rows if its total calls for that.</summary>
    /// <param name="model">The model.</param>
    /// <param name="rows">This site's rows.</param>
    /// <param name="pool">Replaces a vector by its sum over all sites; null if these are all rows.</param>
    public long[] SumCalibration(nn.Module<Tensor, Tensor> model, SiteRows rows, Action<Memory<long>>? pool = null)
    {
        long[] total = Sum(withTrainingRows: false);
        return NeedsTrainingRows(total) ? Sum(withTrainingRows: true) : total;

        long[] Sum(bool withTrainingRows)
        {
            long[] counts = CountCalibration(model, rows, withTrainingRows);
            pool?.Invoke(counts);
            return counts;
        }
    }

    /// <summary>Returns the settings that follow from the first sum. They are also empty if that sum has failed.</summary>
    public virtual double[] Calibrate(long[] total) => [];

    /// <summary>Warns if too few groups stand behind the intervals, which are then withheld, or behind a class.</summary>
    public abstract void ReportFewGroups(long[] calibration);

    /// <summary>Returns the description that every party saves.</summary>
    public abstract ModelDescription Describe(double[] settings);

    /// <summary>Returns the description that follows from the first sum, also for a task with a calibration of its own.</summary>
    public virtual ModelDescription DescribeFrom(long[] total) => Describe(Calibrate(total));

    /// <summary>Returns a site's part of the second sum.</summary>
    public abstract long[] CountScore(nn.Module<Tensor, Tensor> model, SiteRows rows, double[] settings);

    /// <summary>Returns a site's part of the second sum for a query of some length, which an earlier release may have stored.</summary>
    public virtual long[] FitScore(long[] counts, int length) => counts;

    /// <summary>Adds the score that follows from the second sum, unless that has no rows.</summary>
    public abstract TrainSummary AddTo(TrainSummary summary, double[] settings, long[] total);

    /// <summary>Scores a model on one site's test rows. It sends nothing.</summary>
    public abstract TaskScore Score(nn.Module<Tensor, Tensor> model, SiteRows rows);

    /// <summary>Returns warnings if the shared model contradicts a site's labels. It sends nothing.</summary>
    public abstract IEnumerable<Notice> CheckModel(nn.Module<Tensor, Tensor> model, SiteRows rows);

    public void ReportRareClasses(string[] rare)
    {
        if (rare is []) return;
        NoticeLog.Raise(NoticeCode.RareClass,
            $"fewer rows or groups than the schema's min_count of {MinimumGroups} have the class {NameLookup.List(rare)}, and the model "
            + "and its report show that it occurs: merge it with another class before you pass them on");
    }
}
