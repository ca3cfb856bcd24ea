using Skein.Data;
using Skein.Data.Tables.Records;

namespace Skein.Jobs.Records.Mapping;

/// <summary>A program's function from rows to records, as one from batches to batches.</summary>
internal interface IRecordFunction
{
    IReadOnlyList<ColumnSpec> Inputs { get; }

    IReadOnlyList<ColumnSpec> Outputs { get; }

    /// <summary>The types and names of the output's members.</summary>
    string Signature { get; }

    /// <summary>The input's columns that the output has too.</summary>
    KeptType[] KeptTypes { get; }

    /// <summary>Identifies the build of the function's assembly.</summary>
    Guid Build { get; }

    /// <summary>Settles the inputs and outputs for a table. Collective.</summary>
    /// <param name="table">This rank's share.</param>
    /// <param name="stored">The manifest of the finished parts, whose column types continue; null if there are none.</param>
    /// <param name="token">Stops the pass that finds the types of kept columns.</param>
    void Bind(Table table, MapManifest? stored, CancellationToken token);

    /// <summary>Maps one part lazily for the Parquet writer, and adds its counts to the receipt.</summary>
    IEnumerable<Column[]> Apply(IEnumerable<InputBatch> batches, PartReceipt receipt, bool skipsBadRows, CancellationToken token);
}
