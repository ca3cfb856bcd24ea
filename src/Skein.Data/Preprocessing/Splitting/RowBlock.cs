using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;
using Skein.Data.Tables;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Preprocessing.Splitting;

/// <summary>
/// Where a batch of rows is stored, and each row's role. With the fitted preprocessing, any process can encode these rows again without
/// reading or splitting the rest of the table. Immutable.
/// </summary>
/// <param name="File">The entry of <see cref="Table.Files"/>.</param>
/// <param name="Rows">The rows' lines or numbers.</param>
/// <param name="Roles">Two bits for each of those numbers. One that has no usable row is left out.</param>
/// <param name="IsTest">Whether the file belongs to the test data.</param>
internal sealed record RowBlock(string File, RowRange Rows, byte[] Roles, bool IsTest)
{
    private const int RolesPerByte = 4, RoleBits = 2, RoleMask = 3;

    /// <summary>Describes one or more rows.</summary>
    public static RowBlock Of(RowPlaces places, RowRole[] roles)
    {
        long first = places.NumberOf(0);
        long end = places.NumberOf(roles.Length - 1) + 1;
        RowRange start = places.Part == default ? RowRange.All : new(places.Part.Position, places.Part.Line, first);
        var packed = new byte[(end - first + RolesPerByte - 1) / RolesPerByte];
        for (int row = 0; row < roles.Length; row++)
        {
            (long at, long within) = Math.DivRem(places.NumberOf(row) - first, RolesPerByte);
            // Inverted, so that zero is LeftOut.
            packed[at] |= (byte)((~(int)roles[row] & RoleMask) << (int)(within * RoleBits));
        }

        return new(places.File, start with { First = first, End = end }, packed, IsTest: roles[0] == RowRole.Test);
    }

    /// <summary>Reads and encodes consecutive blocks of one file in a single pass.</summary>
    /// <param name="run">The blocks, in order.</param>
    /// <param name="files">The job's files.</param>
    /// <param name="preprocessor">The fitted preprocessing.</param>
    /// <param name="weights">The units of the weights, or null.</param>
    /// <returns>The rows, each with whether it is a validation row; null in place of that for test rows.</returns>
    /// <exception cref="InvalidDataException">The file is gone, or a row is bad.</exception>
    public static IEnumerable<(EncodedRows Rows, bool[]? IsHeldOut)> Encode(
        RowBlock[] run, OpenedTables files, TablePreprocessor preprocessor, MeanWeights? weights)
    {
        bool isTest = run[0].IsTest;
        Table whole = (isTest ? files.Test : files.Training) ?? throw new InvalidDataException($"the test file {run[0].File} is gone");
        Table table = whole.As(preprocessor.Reading).Select(run[0].File, run[0].Rows with { End = run[^1].Rows.End });
        double? unitWeight = isTest ? weights?.Test : weights?.Training;
        int block = 0;
        foreach ((LabeledRows batch, RowPlaces places) in preprocessor.ReadPlaced(table))
        {
            var roles = new RowRole[batch.Targets.Length];
            for (int row = 0; row < roles.Length; row++)
            {
                long number = places.NumberOf(row);
                while (block < run.Length - 1 && number >= run[block].Rows.End) block++;
                roles[row] = run[block].FindRole(number);
            }

            var chunks = preprocessor.EncodeChosen(batch, roles, (RowRole.Training, RowRole.Test), unitWeight);
            foreach ((EncodedRows rows, bool[] isHeldOut) in chunks) yield return (rows, isTest ? null : isHeldOut);
        }
    }

    private RowRole FindRole(long number)
    {
        if (number < Rows.First || number >= Rows.End) return RowRole.LeftOut;
        (long at, long within) = Math.DivRem(number - Rows.First, RolesPerByte);
        return (RowRole)(~(Roles[at] >> (int)(within * RoleBits)) & RoleMask);
    }
}
