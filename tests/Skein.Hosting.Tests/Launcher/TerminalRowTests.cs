using System.Text;
using Skein.Hosting.Launching;

namespace Skein.Hosting.Tests;

/// <summary>What a terminal of 20 columns shows while two ranks write to it.</summary>
public sealed class TerminalRowTests
{
    private const int Width = 20;

    private readonly StringBuilder written = new();
    private readonly TerminalRow row = new(static () => Width);
    private readonly TerminalRow.Writer first;
    private readonly TerminalRow.Writer second;

    public TerminalRowTests()
    {
        first = new(0, Write);
        second = new(1, Write);
    }

    [Fact]
    public void Progress_updates_in_place_below_the_lines_of_other_ranks()
    {
        row.Update(first, Bytes("10% of a long way"), isRewritten: true);
        row.Finish(second, Bytes("note"));
        Assert.Equal(["note", "10% of a long way"], Render());
        row.Update(first, Bytes("20%"), isRewritten: true);
        row.Interrupt(() => written.Append("skein: hi\n"));
        Assert.Equal(["note", "skein: hi", "20%"], Render());
        row.Finish(first, Bytes("done"));
        Assert.Equal(["note", "skein: hi", "done", ""], Render());
    }

    [Fact]
    public void The_lowest_rank_has_the_row_until_its_line_ends()
    {
        row.Update(first, Bytes("first"), isRewritten: true);
        row.Update(second, Bytes("second"), isRewritten: true);
        Assert.Equal(["first"], Render());
        row.Finish(first, Bytes("first!"));
        Assert.Equal(["first!", "second"], Render());
    }

    [Fact]
    public void Progress_that_is_wider_than_the_terminal_stays_on_one_row()
    {
        row.Update(first, Bytes(new string('a', 50)), isRewritten: true);
        row.Update(first, Bytes(new string('b', 50)), isRewritten: true);
        Assert.Equal([new string('b', Width - 1)], Render());
    }

    [Fact]
    public void A_typed_answer_stays_behind_its_prompt()
    {
        row.Update(first, Bytes("Name: "), isRewritten: false);
        written.Append("Ada\n");
        row.Finish(first, Bytes("Name: hello"));
        Assert.Equal(["Name: Ada", "hello", ""], Render());
    }

    private static byte[] Bytes(string text) => Encoding.UTF8.GetBytes(text);

    private void Write(byte[] bytes) => written.Append(Encoding.UTF8.GetString(bytes));

    private string[] Render()
    {
        List<char[]> rows = [new char[Width]];
        int column = 0;
        foreach (char character in written.ToString())
        {
            bool beginsRow = character == '\n' || (character != '\r' && column == Width);
            if (beginsRow) rows.Add(new char[Width]);
            if (beginsRow || character == '\r') column = 0;
            if (character is not ('\r' or '\n')) rows[^1][column++] = character;
        }

        return [.. rows.Select(static cells => new string(cells).TrimEnd('\0', ' '))];
    }
}
