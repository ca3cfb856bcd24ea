using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// Records a trainer's completed fits, so that a resumed program, which calls <c>FitAsync</c> again for each of them, can skip them. The
/// training position alone is not enough, because early stopping or a step limit may have ended a fit before its last epoch.
/// </summary>
internal sealed class FitHistory
{
    /// <summary>The name of this state in a checkpoint.</summary>
    public const string Kind = StateKinds.Fits;

    // The epochs, the reason, and the end position.
    private const int NumbersPerFit = 2 + TrainingPosition.Numbers;

    private readonly List<EndedFit> fits = [];

    // The number of fits that this process has run or skipped. Any later entries of the list come from the resumed run.
    private int calledFits;

    // A state that is saved between two fits omits the fit that has just ended. A resume then runs that fit with no steps left, which
    // rebuilds its report.
    private bool isBetweenFits;

    /// <summary>Whether the resumed run had completed more fits than this process has called.</summary>
    public bool HasFitsToSkip => calledFits < fits.Count;

    /// <summary>Records a completed fit.</summary>
    public void Add(EndedFit fit)
    {
        fits.Add(fit);
        calledFits++;
        isBetweenFits = true;
    }

    /// <summary>Returns the next fit if the resumed run had already completed it; null if the fit must run.</summary>
    /// <param name="epochs">
    /// The fit's number of epochs. If it differs from the record, the program has changed: the remaining records are discarded, and only
    /// the position decides where fits resume.
    /// </param>
    public EndedFit? TrySkip(int epochs)
    {
        isBetweenFits = false;
        if (HasFitsToSkip && fits[calledFits].Epochs == epochs) return fits[calledFits++];
        fits.RemoveRange(calledFits, fits.Count - calledFits);
        return null;
    }

    /// <summary>Returns a tensor with one row for each completed fit; nothing during the first fit.</summary>
    public IEnumerable<StateTensor> State()
    {
        int count = fits.Count - (isBetweenFits ? 1 : 0);
        if (count == 0) yield break;
        long[] rows = [.. fits.Take(count).SelectMany(ToNumbers)];
        yield return StateTensor.Whole(Kind, tensor(rows, [count, NumbersPerFit]));
    }

    /// <summary>Loads the records that <see cref="State"/> has saved, unless this process has already called a fit.</summary>
    public void Restore(TrainingState saved)
    {
        if (calledFits > 0) return;
        fits.AddRange(saved.Numbers(Kind).Chunk(NumbersPerFit).Select(OfNumbers));
    }

    /// <summary>Returns the number of called fits and all records, for a rank that joins an elastic job.</summary>
    public long[] Save() => [calledFits, .. fits.SelectMany(ToNumbers)];

    /// <summary>Replaces the history with what another rank has returned from <see cref="Save"/>.</summary>
    public void Load(long[] numbers)
    {
        calledFits = (int)numbers[0];
        fits.Clear();
        fits.AddRange(numbers.Skip(1).Chunk(NumbersPerFit).Select(OfNumbers));
    }

    private static long[] ToNumbers(EndedFit fit) => [fit.Epochs, (long)fit.Reason, .. fit.End.ToNumbers()];

    private static EndedFit OfNumbers(long[] row) => new(checked((int)row[0]), (FitEnd)row[1], TrainingPosition.OfNumbers(row.AsSpan(2)));
}

/// <summary>A fit that has ended normally.</summary>
/// <param name="Epochs">The number of epochs that was requested.</param>
/// <param name="Reason">The reason that the fit ended.</param>
/// <param name="End">The position at which the next fit starts.</param>
internal readonly record struct EndedFit(int Epochs, FitEnd Reason, TrainingPosition End);
