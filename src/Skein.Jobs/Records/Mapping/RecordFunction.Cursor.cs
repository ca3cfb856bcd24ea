namespace Skein.Jobs.Records.Mapping;

internal sealed partial class RecordFunction<TRow, TResult>
{
    /// <summary>The position in a part, and the records that are not yet written.</summary>
    private sealed class Cursor : IDisposable
    {
        public required Array[] Arrays { get; set; }

        public int Stored { get; set; }

        /// <summary>The size of the stored strings and lists.</summary>
        public long Bytes { get; set; }

        public bool IsFull => Stored == BatchRecords || Bytes >= BatchBytes;

        /// <summary>The row of each stored record.</summary>
        public int[] Sources { get; } = new int[BatchRecords];

        public RowCalls<TRow, TResult>? Calls { get; init; }

        public int Row { get; set; }

        public int Misfits { get; set; }

        /// <summary>The remaining records of the row; null before the function is called for it.</summary>
        public IEnumerator<TResult>? Records { get; set; }

        public void Dispose() => Records?.Dispose();
    }
}
