using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Tests;

public sealed class VocabularySizeTests
{
    [Fact]
    public void Categories_count_with_their_escapes_and_the_largest_column_is_named()
    {
        ColumnEncoder[] columns =
        [
            new CategoryEncoder { Name = "latin", Values = [new string('a', 300)] },
            new CategoryEncoder { Name = "greek", Values = [new string('λ', 100)] },
        ];

        VocabularySize.Check(columns, limit: 1000);

        Assert.Contains("--ignore greek", Assert.Throws<InvalidDataException>(() => VocabularySize.Check(columns, limit: 900)).Message);
    }
}
